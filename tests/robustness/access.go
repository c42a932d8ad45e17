package robustness

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/emptypb"
)

//go:embed forbidden.txt
var forbidden string

const secretLease = 7

// An attempt returns nil if the node has served it.
type attempt struct {
	name string
	send func(context.Context) error
}

// forbiddenRequests returns the words of each line.
func forbiddenRequests() (requests [][]string) {
	for line := range strings.Lines(forbidden) {
		if words := strings.Fields(line); len(words) > 0 && words[0] != "#" {
			requests = append(requests, words)
		}
	}
	return requests
}

func (r *run) prepareIntruder(admin *clientv3.Client) {
	r.addUser(admin, "guest")
	r.request("the secret", func(ctx context.Context) error {
		// The put fails unless this grant or an earlier one has succeeded.
		_, _ = clientv3.RetryLeaseClient(admin).LeaseGrant(ctx, &etcdserverpb.LeaseGrantRequest{ID: secretLease, TTL: 1_000_000})
		_, err := admin.Put(ctx, "secret", "value", clientv3.WithLease(secretLease))
		return err
	})
}

// startIntruder lets a user without a role try the forbidden requests at every member, and most often at
// those that are in trouble.
func (r *run) startIntruder() {
	for index, m := range r.members {
		cheap, native := r.attempts(m)
		if index == 0 {
			r.requireDenials(slices.Concat(cheap, native))
		}
		try := func(pause time.Duration, attempts []attempt) {
			r.monitors.overlap(pause, func(ctx context.Context) {
				// A stall affects every member, but sending at the full rate to more than three would overload two cores.
				isStalled := r.mayStall.Load() && rand.N(len(r.members)) < 3
				isDue := m.isSuspect.Load() || isStalled || rand.N(10) == 0
				if chosen := attempts[rand.N(len(attempts))]; isDue && chosen.send(ctx) == nil {
					r.violate(intrusion, "%v has served a user without a role: %s", m, chosen.name)
				}
			})
		}
		try(25*time.Millisecond, cheap)
		try(500*time.Millisecond, native)
	}
}

// requireDenials makes sure that no attempt fails only because it is malformed.
func (r *run) requireDenials(attempts []attempt) {
	const denied = 7
	for _, each := range attempts {
		r.request("the denial of "+each.name, func(ctx context.Context) error {
			err := each.send(ctx)
			if err == nil {
				r.giveUp(intrusion, "a healthy cluster has served a user without a role: %s", each.name)
			}
			refused, _ := errors.AsType[refusal](err)
			if exitCode(err) == denied || refused.status == http.StatusForbidden || strings.Contains(err.Error(), "permission denied") {
				return nil
			}
			return err
		})
	}
}

func (r *run) attempts(m *member) (cheap, native []attempt) {
	guest := r.user("guest").at(m)
	web := r.web(guest)
	connection := r.etcd(r.monitors.ctx, guest).ActiveConnection()
	for _, words := range forbiddenRequests() {
		if words[0] == "Attest" && !r.plan.auditing {
			continue
		}
		request := words[2:]
		add := func(to *[]attempt, api string, send func(context.Context) error) {
			*to = append(*to, attempt{fmt.Sprint(words[0], " through ", api, " ", request), send})
		}
		switch words[1] {
		case "native":
			add(&native, "the CLI", func(ctx context.Context) error {
				line := strings.ReplaceAll(strings.Join(request, " "), "MEMBER", fmt.Sprint(m.id.Load()))
				_, err := guest.cli(ctx, strings.Fields(line)...)
				return err
			})
		case "http":
			add(&cheap, "HTTP", func(ctx context.Context) error {
				_, err := web.send(ctx, request[0], request[1], strings.Join(request[2:], " "), nil)
				return err
			})
		case "etcd":
			if request[0] != "-" {
				add(&cheap, "gRPC", r.grpcCall(connection, request[0], request[2]))
			}
			if request[1] != "-" {
				add(&cheap, "JSON", func(ctx context.Context) error { return web.jsonCall(ctx, request[1], request[2]) })
			}
		}
	}
	return cheap, native
}

// grpcCall sends one message to any method, and judges by the first response.
func (r *run) grpcCall(connection *grpc.ClientConn, method, body string) func(context.Context) error {
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("etcdserverpb." + strings.ReplaceAll(method, "/", ".")))
	r.check(err)
	request := dynamicpb.NewMessage(found.(protoreflect.MethodDescriptor).Input())
	r.check(protojson.Unmarshal([]byte(body), request))
	return func(ctx context.Context) error {
		stream, err := connection.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/etcdserverpb."+method)
		if err != nil {
			return err
		}
		// After a failure, RecvMsg returns its cause.
		_ = stream.SendMsg(request)
		if method != "Watch/Watch" {
			return stream.RecvMsg(&emptypb.Empty{})
		}
		var response etcdserverpb.WatchResponse
		if err := stream.RecvMsg(&response); err != nil {
			return err
		}
		return unless(!response.Canceled, "%s", response.CancelReason)
	}
}

// jsonCall also finds the errors that a stream reports after the status 200.
func (w *web) jsonCall(ctx context.Context, route, body string) error {
	var first struct {
		Error  any
		Result map[string]any
	}
	if _, err := w.send(ctx, "POST", "/v3/"+route, body, &first); err != nil {
		return err
	}
	return unless(first.Error == nil && first.Result["canceled"] == nil, "%v", first)
}
