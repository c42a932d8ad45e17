package main

import (
	"context"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

const (
	healthCalls = 64
	// This is just below gRPC's default limit on a message.
	healthRequestBytes = 4_000_000
)

// floodHealthCalls sends large health checks to one node, without a certificate.
func (l *load) floodHealthCalls(ctx context.Context, achieved *tally) error {
	tls, err := l.tlsConfig(false)
	if err != nil {
		return err
	}
	connection, err := dial(l.endpoints[0], tls)
	if err != nil {
		return err
	}
	request := &grpc_health_v1.HealthCheckRequest{Service: strings.Repeat("s", healthRequestBytes)}
	check, err := repeatedCall(connection, grpc_health_v1.Health_Check_FullMethodName, request)
	if err != nil {
		return err
	}
	achieved.flood(healthCalls, func(int) error {
		err := check(ctx)
		// A node that has read the whole request responds that it has no such service.
		if status.Code(err) == codes.NotFound {
			return nil
		}
		return err
	})
	return nil
}
