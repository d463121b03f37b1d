//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// etcd is a three-member etcd cluster, configured to match usher as closely as possible: members use TLS, and clients connect in
// cleartext with a token that they obtained with a password. All other options have their defaults.
//
// The benchmark uses gRPC, like etcd's own client: each protobuf message is sent over HTTP/2 with a five-byte prefix. The few
// messages it needs are encoded by hand, so that usher does not depend on etcd.
type etcd struct {
	members []*cluster.Process
	clients []string // each member's client address
	token   string
	seq     atomic.Int64
}

const (
	etcdMembers = 3
	etcdConns   = 16 // if there are more workers, they share these connections
	valueBytes  = 122
)

func etcdVersion(ctx context.Context, binary string) string {
	if binary == "" {
		return "SKIPPED: the comparison with etcd, which is not available"
	}
	out, err := exec.CommandContext(ctx, binary, "--version").Output()
	if err != nil {
		return "cannot get etcd's version: " + err.Error()
	}
	first, _, _ := strings.Cut(string(out), "\n")
	return fmt.Sprintf("%s; its values have %d bytes, the size of an usher command in the log", first, valueBytes)
}

// onEtcd starts an etcd cluster under dir with authentication enabled, calls do, and stops the cluster.
func onEtcd(ctx context.Context, binary, dir string, do func(store) error) (err error) {
	ports, err := cluster.FreePorts(ctx, 2*etcdMembers)
	if err != nil {
		return err
	}
	e := &etcd{clients: ports[etcdMembers:]}
	var initial []string
	for i, peer := range ports[:etcdMembers] {
		initial = append(initial, fmt.Sprintf("m%d=https://%s", i+1, peer))
	}
	defer func() {
		for _, m := range e.members {
			err = errors.Join(err, m.Stop(context.WithoutCancel(ctx)))
		}
	}()
	for i, peer := range ports[:etcdMembers] {
		name := fmt.Sprintf("m%d", i+1)
		m := &cluster.Process{Name: name, Log: filepath.Join(dir, name+".log"), Args: []string{
			binary, "--name", name, "--data-dir", filepath.Join(dir, name), "--peer-auto-tls",
			"--listen-peer-urls", "https://" + peer, "--initial-advertise-peer-urls", "https://" + peer,
			"--listen-client-urls", "http://" + e.clients[i], "--advertise-client-urls", "http://" + e.clients[i],
			"--initial-cluster", strings.Join(initial, ","), "--initial-cluster-state", "new", "--log-level", "error",
		}}
		if err := m.Start(); err != nil {
			return err
		}
		e.members = append(e.members, m)
	}
	if err := e.setUp(ctx); err != nil {
		return fmt.Errorf("set up etcd: %w; end of the first member's log:\n%s", err, e.members[0].Words())
	}
	return do(e)
}

// setUp creates the benchmark's user and enables authentication. The user is not a superuser, so etcd checks its permissions, as
// usher does for an operator.
func (e *etcd) setUp(ctx context.Context) error {
	c := newGRPC(e.clients[0], "")
	defer c.Close()
	if err := cluster.Until(ctx, 30*time.Second, "etcd has a leader", func(ctx context.Context) error {
		_, err := e.leader(ctx)
		return err
	}); err != nil {
		return err
	}
	const root, writer, password = "root", "writer", "measured" // only for a short-lived cluster on loopback
	for _, step := range []struct {
		method  string
		message []byte
	}{
		{"RoleAdd", message(root)}, {"UserAdd", message(root, password)}, {"UserGrantRole", message(root, root)},
		{"RoleAdd", message(writer)}, {"RoleGrantPermission", message(writer, message(2, "bench/", "bench0"))},
		{"UserAdd", message(writer, password)}, {"UserGrantRole", message(writer, writer)}, {"AuthEnable", nil},
	} {
		if _, err := c.call(ctx, "Auth/"+step.method, step.message); err != nil {
			return err
		}
	}
	reply, err := c.call(ctx, "Auth/Authenticate", message(writer, password))
	if err != nil {
		return err
	}
	_, token := field(reply, 2)
	e.token = string(token)
	return nil
}

// leader returns the index of the leading member.
func (e *etcd) leader(ctx context.Context) (int, error) {
	at, leads := map[uint64]int{}, uint64(0)
	for i, address := range e.clients {
		c := newGRPC(address, e.token)
		status, err := c.call(ctx, "Maintenance/Status", nil)
		c.Close()
		if err != nil {
			return 0, err
		}
		_, header := field(status, 1)
		id, _ := field(header, 2)
		at[id] = i
		leads, _ = field(status, 4)
	}
	i, ok := at[leads]
	if !ok {
		return 0, errors.New("etcd has no leader")
	}
	return i, nil
}

func (e *etcd) measure(ctx context.Context, what scenario, d time.Duration) (sample, error) {
	at, err := e.leader(ctx)
	if err != nil {
		return sample{}, err
	}
	if what.follower {
		at = (at + 1) % len(e.clients)
	}
	conns := make([]*grpc, min(what.workers, etcdConns))
	for i := range conns {
		conns[i] = newGRPC(e.clients[at], e.token)
		defer conns[i].Close()
	}
	var pids []int
	for _, m := range e.members {
		pids = append(pids, m.PID())
	}
	return load(ctx, what.workers, warmUp, d, pids, func(worker int) loadClient {
		return &keyClient{ctx: ctx, e: e, kind: what.kind, c: conns[worker%len(conns)]}
	})
}

// verify does nothing, because the benchmark does not test etcd's correctness.
func (e *etcd) verify(context.Context) error { return nil }

// keyClient writes or reads etcd keys, and checks every response.
type keyClient struct {
	ctx  context.Context
	e    *etcd
	kind kind
	c    *grpc
}

func (k *keyClient) ask() error {
	seq := k.e.seq.Add(1)
	key := fmt.Sprintf("bench/key-%03d", seq%int64(cluster.Keys))
	if k.kind == put {
		_, err := k.c.call(k.ctx, "KV/Put", message(key, fmt.Sprintf("%0*d", valueBytes, seq)))
		return err
	}
	ask := message(key)
	if k.kind == stale {
		ask = message(key, "", 0, 0, 0, 0, 1)
	}
	reply, err := k.c.call(k.ctx, "KV/Range", ask)
	_, row := field(reply, 2)
	if _, value := field(row, 5); err == nil && len(value) != valueBytes {
		err = fmt.Errorf("%s has %d bytes", key, len(value))
	}
	return err
}

func (k *keyClient) Close() {}

// grpc is one connection to a member. It is safe for concurrent use.
type grpc struct {
	address, token string
	way            *http.Transport
}

func newGRPC(address, token string) *grpc {
	c := &grpc{address: address, token: token, way: &http.Transport{Protocols: new(http.Protocols)}}
	c.way.Protocols.SetUnencryptedHTTP2(true)
	return c
}

func (c *grpc) Close() { c.way.CloseIdleConnections() }

func (c *grpc) call(ctx context.Context, method string, message []byte) ([]byte, error) {
	body := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+c.address+"/etcdserverpb."+method, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header = http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}}
	if c.token != "" {
		r.Header.Set("Token", c.token)
	}
	resp, err := c.way.RoundTrip(r)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", method, err)
	}
	defer resp.Body.Close()
	reply, err := io.ReadAll(resp.Body)
	status, why := resp.Trailer.Get("Grpc-Status"), resp.Trailer.Get("Grpc-Message")
	if status == "" { // a response without a message has both in its headers
		status, why = resp.Header.Get("Grpc-Status"), resp.Header.Get("Grpc-Message")
	}
	if err != nil || status != "0" || len(reply) < 5 {
		return nil, fmt.Errorf("%s: status %s %s (%w)", method, status, why, err)
	}
	return reply[5:], nil
}

// message encodes a protobuf message from strings, nested messages and integers, numbered from 1. Empty strings and zeros are
// omitted.
func message(fields ...any) []byte {
	var out []byte
	for i, f := range fields {
		n := uint64(i+1) << 3
		switch f := f.(type) {
		case int:
			if f != 0 {
				out = binary.AppendUvarint(binary.AppendUvarint(out, n), uint64(f))
			}
		case string:
			if f != "" {
				out = append(binary.AppendUvarint(binary.AppendUvarint(out, n|2), uint64(len(f))), f...)
			}
		case []byte:
			out = append(binary.AppendUvarint(binary.AppendUvarint(out, n|2), uint64(len(f))), f...)
		}
	}
	return out
}

// field returns the last occurrence of a field in a protobuf message, as an integer or as bytes. A missing field yields zero
// values.
func field(message []byte, number int) (value uint64, text []byte) {
	for len(message) > 0 {
		tag, n := binary.Uvarint(message)
		v, m := binary.Uvarint(message[max(n, 0):])
		if n <= 0 || m <= 0 {
			break
		}
		message = message[n+m:]
		var body []byte
		if tag&7 == 2 {
			body, message = message[:min(v, uint64(len(message)))], message[min(v, uint64(len(message))):]
		}
		if tag>>3 == uint64(number) {
			value, text = v, body
		}
	}
	return value, text
}
