package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"path"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const (
	concurrentLogins = 256
	loginUser        = "neighbour"
	loginPassword    = "password"
)

// enableAuth creates the user that logs in, and enables access control. The user in the client
// certificate gets the role root, so that the victim keeps its access without a login.
func (l *load) enableAuth(ctx context.Context) error {
	pair, err := tls.LoadX509KeyPair(l.files.CertFile, l.files.KeyFile)
	if err != nil {
		return fmt.Errorf("a client certificate is required: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	client := l.clients[0]
	if _, err := client.UserAdd(ctx, loginUser, loginPassword); err != nil {
		return fmt.Errorf("cannot add the user %s: %w", loginUser, err)
	}
	// etcd enables access control only if a user with the name root exists.
	for _, user := range []string{"root", userOf(pair.Leaf)} {
		if _, err := client.UserAdd(ctx, user, loginPassword); err != nil && !errors.Is(err, rpctypes.ErrUserAlreadyExist) {
			return fmt.Errorf("cannot add the user %s: %w", user, err)
		}
		if _, err := client.UserGrantRole(ctx, user, "root"); err != nil {
			return fmt.Errorf("cannot grant the role root to %s: %w", user, err)
		}
	}
	_, err = client.AuthEnable(ctx)
	return err
}

// userOf returns the user that a certificate names. raftkv uses the end of a URI, and etcd uses the
// common name.
func userOf(certificate *x509.Certificate) string {
	if len(certificate.URIs) > 0 {
		return path.Base(certificate.URIs[0].Path)
	}
	return certificate.Subject.CommonName
}

func (l *load) floodLogins(ctx context.Context, achieved *tally) error {
	achieved.flood(concurrentLogins, func(worker int) error {
		_, err := l.clients[worker%len(l.clients)].Authenticate(ctx, loginUser, loginPassword)
		return err
	})
	return nil
}
