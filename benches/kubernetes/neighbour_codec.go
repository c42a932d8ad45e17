package main

import (
	"context"
	"math"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// repeatedCall returns a function that sends the same request each time, and discards the response.
// Encoding and decoding large messages for each call would take the CPUs away from the store.
func repeatedCall(connection *grpc.ClientConn, method string, request proto.Message) (func(context.Context) error, error) {
	encoded, err := proto.Marshal(request)
	return func(ctx context.Context) error {
		return connection.Invoke(ctx, method, request, nil,
			grpc.ForceCodecV2(fixedCodec(encoded)), grpc.MaxCallRecvMsgSize(math.MaxInt32))
	}, err
}

// A fixedCodec encodes every message as the same bytes, and decodes nothing.
type fixedCodec []byte

func (c fixedCodec) Marshal(any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(c)}, nil
}

func (fixedCodec) Unmarshal(mem.BufferSlice, any) error { return nil }

func (fixedCodec) Name() string { return "proto" }
