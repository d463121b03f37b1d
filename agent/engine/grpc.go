package engine

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net/http"
)

// maxService is the maximum length of a gRPC service name in a probe, because the length is encoded in one byte.
const maxService = 127

// probeGRPC calls grpc.health.v1.Health/Check. The request's only field is the service name. The response's only field is the
// status, where 1 means serving.
func (e *Engine) probeGRPC(ctx context.Context, p Probe) error {
	resp, err := e.roundTrip(ctx, request{
		method: http.MethodPost, target: "/grpc.health.v1.Health/Check", host: p.Host, kind: "application/grpc", body: healthRequest(p.Service),
	})
	switch {
	case err != nil:
		return contextCause(ctx, err)
	case resp.status != http.StatusOK:
		return fmt.Errorf("grpc.health.v1 returned status %d: is the engine a gRPC server?", resp.status)
	case bytes.Equal(resp.body, []byte{0, 0, 0, 0, 2, 0x08, 1}):
		return nil
	case len(resp.body) > 0:
		return fmt.Errorf("grpc.health.v1 reports that %q is not serving", p.Service)
	}
	return fmt.Errorf("grpc.health.v1 failed for %q with code %s: %.200s", p.Service, resp.header.Get("Grpc-Status"), resp.header.Get("Grpc-Message"))
}

// healthRequest encodes a health check request as a length-prefixed gRPC message.
func healthRequest(service string) []byte {
	var m []byte
	if service != "" {
		m = append([]byte{0x0a, byte(len(service))}, service...) //nolint:gosec // at most maxService
	}
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(m))), m...) //nolint:gosec // bounded by maxService
}
