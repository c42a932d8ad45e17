package main

import (
	"crypto/tls"
	"math"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

func (l *load) connect(endpoints []string) (*clientv3.Client, error) {
	config, err := l.tlsConfig(true)
	if err != nil {
		return nil, err
	}
	return clientv3.New(clientv3.Config{
		Endpoints:          endpoints,
		DialTimeout:        10 * time.Second,
		MaxCallRecvMsgSize: math.MaxInt32,
		Logger:             zap.NewNop(),
		TLS:                config,
	})
}

// connectAPIServers creates the clients that the workers share.
func (l *load) connectAPIServers() error {
	for range apiServers {
		client, err := l.connect(l.endpoints)
		if err != nil {
			return err
		}
		l.clients = append(l.clients, client)
	}
	return nil
}

// dial returns a gRPC connection without the retries and the buffering of etcd's client.
func dial(endpoint string, config *tls.Config, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	security := insecure.NewCredentials()
	if config != nil {
		security = credentials.NewTLS(config)
	}
	return grpc.NewClient("passthrough:///"+endpoint, append(options, grpc.WithTransportCredentials(security))...)
}

// tlsConfig returns nil if the store does not use TLS.
func (l *load) tlsConfig(withCertificate bool) (*tls.Config, error) {
	switch {
	case l.files.TrustedCAFile == "":
		return nil, nil
	case withCertificate:
		return l.files.ClientConfig()
	default:
		return transport.TLSInfo{TrustedCAFile: l.files.TrustedCAFile}.ClientConfig()
	}
}

// scheme returns the beginning of a node's URL.
func (l *load) scheme() string {
	if l.files.TrustedCAFile == "" {
		return "http://"
	}
	return "https://"
}
