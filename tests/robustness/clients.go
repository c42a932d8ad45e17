package robustness

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// user reaches some nodes with a certificate, through any of the three APIs.
type user struct {
	dir       string
	endpoints []string
	// A bearer token, which replaces the certificate in the HTTP API.
	token string
}

func (c *cluster) user(name string) user {
	return user{dir: filepath.Join(c.Dir, name)}.at(c.members...)
}

func (u user) at(members ...*member) user {
	u.endpoints = nil
	for _, m := range members {
		u.endpoints = append(u.endpoints, m.address)
	}
	return u
}

// addUser creates a user with these roles and a certificate. It can be repeated.
func (c *cluster) addUser(admin *clientv3.Client, name string, roles ...string) user {
	c.request("the user "+name, func(ctx context.Context) error {
		_, err := admin.UserAddWithOptions(ctx, name, "", &clientv3.UserAddOptions{NoPassword: true})
		if errors.Is(err, rpctypes.ErrUserAlreadyExist) {
			err = nil
		}
		for _, role := range roles {
			_, granting := admin.UserGrantRole(ctx, name, role)
			err = errors.Join(err, granting)
		}
		return err
	})
	added := c.user(name)
	if _, err := os.Stat(added.dir); err != nil {
		c.insist("user", "certificate", name, "--ca-dir", filepath.Join(c.Dir, "ca"), "--out", added.dir)
	}
	return added
}

// request repeats a request until it succeeds.
func (c *cluster) request(what string, send func(context.Context) error) {
	c.await(what, func() error {
		ctx, cancel := context.WithTimeout(c.t.Context(), requestTimeout)
		defer cancel()
		return send(ctx)
	})
}

func (u user) environment() []string {
	return append(os.Environ(), "RAFTKV_ENDPOINTS="+strings.Join(u.endpoints, ","),
		"RAFTKV_CA="+u.dir+"/ca.crt", "RAFTKV_CERT="+u.dir+"/client.crt", "RAFTKV_KEY="+u.dir+"/client.key")
}

// cli uses the native API.
func (u user) cli(ctx context.Context, arguments ...string) (string, error) {
	command := exec.CommandContext(ctx, program("raftkv-cli"), arguments...)
	command.Env = u.environment()
	command.Dir = u.dir
	return output(command)
}

// cli runs a command of the operator.
func (c *cluster) cli(arguments ...string) (string, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	return c.user("admin").cli(ctx, append([]string{"--timeout", requestTimeout.String()}, arguments...)...)
}

// insist repeats a command, because a busy machine can cause an election at any time.
func (c *cluster) insist(arguments ...string) (printed string) {
	c.await(strings.Join(arguments, " "), func() (err error) {
		printed, err = c.cli(arguments...)
		return err
	})
	return printed
}

func output(command *exec.Cmd) (string, error) {
	var messages strings.Builder
	command.Stderr = &messages
	printed, err := command.Output()
	if err != nil {
		err = fmt.Errorf("%.80s: %w: %s", strings.Join(command.Args[1:], " "), err, oneLine(messages.String()))
	}
	return strings.TrimSpace(string(printed)), err
}

func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }

// exitCode returns -1 if the program has not exited by itself.
func exitCode(err error) int {
	if exit, isExit := errors.AsType[*exec.ExitError](err); isExit {
		return exit.ExitCode()
	}
	if err != nil {
		return -1
	}
	return 0
}

func (c *cluster) tls(u user) *tls.Config {
	files := transport.TLSInfo{TrustedCAFile: u.dir + "/ca.crt", CertFile: u.dir + "/client.crt", KeyFile: u.dir + "/client.key"}
	if u.token != "" {
		files.CertFile, files.KeyFile = "", ""
	}
	config, err := files.ClientConfig()
	c.check(err)
	return config
}

// etcd returns etcd's official client, which is closed when the context ends.
func (c *cluster) etcd(ctx context.Context, u user) *clientv3.Client {
	// By default, gRPC waits for up to two minutes before it notices that a node is back.
	reconnect := backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 2, MaxDelay: time.Second}
	config := clientv3.Config{Endpoints: u.endpoints, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: requestTimeout})}}
	if u.dir != "" {
		config.TLS = c.tls(u)
	}
	client, err := clientv3.New(config)
	c.check(err)
	context.AfterFunc(ctx, func() { client.Close() })
	return client
}

// web uses the HTTP API of one node.
type web struct {
	client  http.Client
	address string
	// A bearer token, or nothing.
	token string
}

// refusal is an HTTP response that reports an error.
type refusal struct {
	status int
	body   string
}

func (r refusal) Error() string { return fmt.Sprintf("status %d: %s", r.status, r.body) }

func (c *cluster) web(u user) *web {
	return &web{http.Client{Transport: &http.Transport{TLSClientConfig: c.tls(u), ForceAttemptHTTP2: true}}, u.endpoints[0], u.token}
}

// send decodes the first JSON value of a successful response into result, unless that is nil.
func (w *web) send(ctx context.Context, method, path, body string, result any) (http.Header, error) {
	request, err := http.NewRequestWithContext(ctx, method, "https://"+w.address+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	if w.token != "" {
		request.Header.Set("Authorization", "Bearer "+w.token)
	}
	response, err := w.client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode >= http.StatusMultipleChoices {
		// The status is enough if the body is cut short.
		text, _ := io.ReadAll(response.Body)
		return nil, refusal{response.StatusCode, oneLine(string(text))}
	}
	if result != nil {
		err = json.NewDecoder(response.Body).Decode(result)
	}
	return response.Header, err
}
