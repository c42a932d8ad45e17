package robustness

import (
	"context"
	"math/rand/v2"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

const (
	// The user whose credentials are revoked.
	holder    = "holder"
	holderKey = dataPrefix + holder
	// The first format in which the log records credentials.
	credentialsFormat = 9
)

// startRevoker keeps issuing and revoking credentials, whatever the faults. Their holders stay connected to every
// member, and go on sending requests.
func (r *run) startRevoker() {
	admin, members, t := r.user("admin"), slices.Clone(r.members), r.traffic
	t.repeat(slowed(time.Second), func(ctx context.Context) {
		if t.isFormatOld.Store(!slices.ContainsFunc(members, recordsCredentials)); t.isFormatOld.Load() {
			return
		}
		credential, revocation, err := r.issue(ctx, admin)
		if err != nil {
			return
		}
		var connections []*web
		for _, m := range members {
			connections = append(connections, r.web(credential.at(m)))
			defer connections[len(connections)-1].client.CloseIdleConnections()
		}
		r.useCredential(ctx, t, connections, false)
		if _, err := admin.cli(ctx, revocation...); err == nil {
			r.useCredential(ctx, t, connections, true)
			t.revocations.Add(1)
		}
	})
}

func recordsCredentials(m *member) bool {
	m.mutex.Lock()
	node := m.node
	m.mutex.Unlock()
	status, err := node.Status()
	return err == nil && status.Format >= credentialsFormat
}

// issue returns a new token or certificate, and the command that revokes it.
func (r *run) issue(ctx context.Context, admin user) (credential user, revocation []string, err error) {
	if rand.N(2) == 0 {
		token, err := admin.cli(ctx, "token", "create", holder)
		return user{dir: admin.dir, token: token}, []string{"token", "revoke", token}, err
	}
	dir, err := os.MkdirTemp(r.Dir, holder)
	if err == nil {
		_, err = admin.cli(ctx, "user", "certificate", holder, "--ca-dir", filepath.Join(admin.dir, "..", "ca"), "--out", dir)
	}
	return user{dir: dir}, []string{"cert", "revoke", filepath.Join(dir, "client.crt")}, err
}

// useCredential sends a put and a linearizable get to each member. A put with a revoked credential is recorded as
// rejected whatever its response, so the check of the history also finds a put that was applied after a timeout.
func (r *run) useCredential(ctx context.Context, t *traffic, connections []*web, isRevoked bool) {
	// A member that hangs must not use up the time for the revocation.
	ctx, cancel := context.WithTimeout(ctx, requestTimeout/4)
	defer cancel()
	var requests sync.WaitGroup
	for _, w := range connections {
		requests.Go(func() {
			if written := t.putOverHTTP(ctx, w, holderKey, isRevoked); isRevoked && !written.failed {
				r.violate(revokedServed, "%s has acknowledged the put of a revoked credential", w.address)
			}
		})
		requests.Go(func() {
			if _, err := w.send(ctx, "GET", "/v1/range?prefix="+url.QueryEscape(holderKey), "", nil); isRevoked && err == nil {
				r.violate(revokedServed, "%s has served the read of a revoked credential", w.address)
			}
		})
	}
	requests.Wait()
}
