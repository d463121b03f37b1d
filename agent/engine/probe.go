package engine

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// ParseProbe parses a health probe in one of these forms:
//
//	tcp                                  a connection is accepted
//	grpc [SERVICE]                       grpc.health.v1 reports the service as serving
//	[METHOD] PATH [STATUS] [host=HOST]   for example, HEAD /healthz 200 host=app.example.com
//
// The method defaults to GET and the host to the engine's address. Without a status, any status below 500 is healthy.
func ParseProbe(s string) (Probe, error) {
	words := strings.Fields(s)
	if len(words) == 1 && words[0] == string(ProbeTCP) {
		return Probe{Kind: ProbeTCP}, nil
	}
	if len(words) > 0 && len(words) < 3 && words[0] == string(ProbeGRPC) {
		return Probe{Kind: ProbeGRPC, Service: strings.Join(words[1:], "")}.normalize()
	}
	p := Probe{Kind: ProbeHTTP}
	if len(words) > 0 && slices.Contains(probeMethods, words[0]) {
		p.Method, words = words[0], words[1:]
	}
	if len(words) == 0 || words[0][0] != '/' {
		return Probe{}, fmt.Errorf("health probe %q: write tcp, grpc [SERVICE], or [METHOD] PATH [STATUS] [host=HOST], "+
			"such as HEAD /healthz 200", s)
	}
	p.Path, words = words[0], words[1:]
	for _, w := range words {
		if host, ok := strings.CutPrefix(w, "host="); ok && host != "" && p.Host == "" {
			p.Host = host
			continue
		}
		n, err := strconv.Atoi(w)
		if err != nil || n == 0 || p.Status != 0 {
			return Probe{}, fmt.Errorf("health probe %q: only a status such as 200 and host=HOST may follow the path, not %q", s, w)
		}
		p.Status = n
	}
	p, err := p.normalize()
	if err != nil {
		return Probe{}, fmt.Errorf("health probe %q: %w", s, err)
	}
	return p, nil
}

// probeMethods are the allowed HTTP methods, none of which has side effects.
var probeMethods = []string{http.MethodGet, http.MethodHead, http.MethodOptions}

// Command returns a shell command that repeats the probe against the engine at url, for troubleshooting.
func (p Probe) Command(url string) string {
	if NamesLibrary(url) {
		return "usher library status " + strings.TrimPrefix(ServerOf(url), fsm.LibraryScheme+":")
	}
	if p.Kind == ProbeTCP {
		scheme, addr, _ := strings.Cut(url, "://")
		if scheme == "https" || scheme == schemeH2 { // With TLS the probe includes the handshake, so the command must make one too.
			return "openssl s_client -connect " + addr
		}
		if host, port, err := net.SplitHostPort(addr); err == nil {
			return "nc -vz " + host + " " + port
		}
	}
	if p.Kind == ProbeGRPC {
		scheme, addr, _ := strings.Cut(url, "://")
		plain := ""
		if scheme == schemeH2C {
			plain = "-plaintext "
		}
		return "grpcurl " + plain + fmt.Sprintf(`-d '{"service":%q}' %s grpc.health.v1.Health/Check`, p.Service, addr)
	}
	out := "curl -v "
	switch p.Method {
	case http.MethodHead:
		out += "--head "
	case http.MethodOptions:
		out += "-X OPTIONS "
	}
	if p.Host != "" {
		out += "-H 'Host: " + p.Host + "' "
	}
	if p.Path != "/" {
		url += p.Path
	}
	return out + hint.POSIX().Quote(url)
}

// ParseProbes parses the probes of several engines. "PROBE" applies to all engines, and "NAME=PROBE" overrides it for one. Later
// duplicates replace earlier ones. The returned function looks up an engine's probe and reports whether it has one.
func ParseProbes(all []string, engines []string) (func(engine string) (Probe, bool), error) {
	probes := map[string]Probe{}
	for _, s := range all {
		name, probe, named := strings.Cut(s, "=")
		if !named || !peer.ValidName(name) { // The value names no engine: any '=' in it is part of the probe.
			name, probe = "", s
		}
		if name != "" && !slices.Contains(engines, name) {
			return nil, fmt.Errorf("health probe %q: this node has no engine %s, only %s", s, name, strings.Join(engines, ", "))
		}
		p, err := ParseProbe(probe)
		if err != nil {
			return nil, err
		}
		probes[name] = p
	}
	return func(engine string) (Probe, bool) {
		p, ok := probes[engine]
		if !ok {
			p, ok = probes[""]
		}
		return p, ok
	}, nil
}

// maxService is the maximum length of a gRPC service name in a probe, because the length is encoded in one byte.
const maxService = 127

// probeGRPC calls grpc.health.v1.Health/Check. The request's only field is the service name. The response's only field is the
// status, where 1 means serving.
func (e *Engine) probeGRPC(ctx context.Context, p Probe) error {
	resp, err := e.roundTrip(ctx, p.request())
	switch {
	case err != nil:
		return contextCause(ctx, err)
	case resp.status != http.StatusOK:
		return fmt.Errorf("grpc.health.v1 returned status %d: is the engine a gRPC server?", resp.status)
	case bytes.Equal(resp.body, []byte{0, 0, 0, 0, 2, 0x08, 1}): // This is the encoded gRPC response with status 1, which means SERVING.
		return nil
	case len(resp.body) > 0:
		return fmt.Errorf("grpc.health.v1 reports that %q is not serving", p.Service)
	}
	return fmt.Errorf("grpc.health.v1 failed for %q with code %s: %.200s", p.Service, resp.header.Get("Grpc-Status"),
		resp.header.Get("Grpc-Message"))
}

// healthRequest encodes a health check request as a length-prefixed gRPC message.
func healthRequest(service string) []byte {
	var m []byte
	if service != "" {
		m = append([]byte{0x0a, byte(len(service))}, service...) //nolint:gosec // at most maxService
	}
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(m))), m...) //nolint:gosec // bounded by maxService
}
