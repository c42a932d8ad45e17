package main

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"time"
)

// Each node is probed at this interval.
const probeInterval = 500 * time.Millisecond

// A prober requests /livez and /readyz as a kubelet does: on a new connection each time, and without a
// certificate unless the store demands one.
type prober struct {
	client *http.Client
	scheme string
}

func (l *load) newProber() (prober, error) {
	tls, err := l.tlsConfig(l.probeWithCertificate)
	transport := &http.Transport{TLSClientConfig: tls, DisableKeepAlives: true}
	return prober{&http.Client{Transport: transport, Timeout: requestTimeout}, l.scheme()}, err
}

func (p prober) probe(endpoint string) error {
	for _, path := range []string{"/livez", "/readyz"} {
		response, err := p.client.Get(p.scheme + endpoint + path)
		if err == nil {
			err = consume(response)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// consume reads a whole response, and fails unless its status is 200.
func consume(response *http.Response) error {
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		reason, _ := io.ReadAll(io.LimitReader(response.Body, 200))
		return fmt.Errorf("%s: %s", response.Status, bytes.TrimSpace(reason))
	}
	_, err := io.Copy(io.Discard, response.Body)
	return err
}
