//go:build linux

package door

import (
	"bytes"
	"crypto/sha1"
	"encoding/base64"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// backend is the engine behind every proxy. /bytes/N returns N bytes, /image/N the same as a PNG, and /chunked/N in 16 chunks. /echo is an
// echoing WebSocket, /user returns the user name that the door sent, and dayPath has the resources of a day. Any other path returns one
// line. The same paths work under documentPath. Each response is built once, and sent in a single write if the socket accepts it.
type backend struct {
	*loop
	listener int
	key      []byte            // buffer for a key of answers
	answers  map[string][]byte // by path, followed by the value of If-None-Match
}

// serveBackend serves at address until the driver process exits.
func serveBackend(address string) error {
	runtime.LockOSThread()
	l, err := openLoop()
	if err != nil {
		return err
	}
	b := &backend{loop: l, answers: map[string][]byte{}}
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("read the address: %w", err)
	}
	if b.listener, err = unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0); err != nil {
		return fmt.Errorf("make a socket: %w", err)
	}
	err = errors.Join(
		unix.SetsockoptInt(b.listener, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1),
		unix.Bind(b.listener, &unix.SockaddrInet4{Port: int(at.Port()), Addr: at.Addr().As4()}),
		unix.Listen(b.listener, 4096),
		b.add(b.listener, b),
	)
	if err != nil {
		return fmt.Errorf("listen at %s: %w", address, err)
	}
	driver := os.Getppid()
	return b.run(func(time.Time) (bool, error) { return os.Getppid() != driver, nil })
}

// ready accepts pending connections.
func (b *backend) ready() error {
	for {
		fd, _, err := unix.Accept4(b.listener, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
		if errors.Is(err, unix.EAGAIN) {
			return nil
		}
		if errors.Is(err, unix.ECONNABORTED) || errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return fmt.Errorf("accept a connection: %w", err)
		}
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1); err != nil {
			return fmt.Errorf("set up a connection: %w", err)
		}
		if err := b.add(fd, &served{b: b, fd: fd}); err != nil {
			return err
		}
	}
}

// served is a connection from a proxy.
type served struct {
	b      *backend
	fd     int
	in     []byte // buffers an incomplete request or frame
	drain  int    // bytes of the request body still to be read
	out    []byte // what is still to be written
	next   []byte // the response to send once the body has arrived
	socket bool   // upgraded to a WebSocket
}

// ready serves the connection until it would block. A proxy may close it at any time, which is not an error.
func (s *served) ready() error {
	if !s.flush() {
		s.b.drop(s.fd)
		return nil
	}
	for len(s.out) == 0 {
		n, err := s.read()
		if errors.Is(err, unix.EAGAIN) {
			return nil
		}
		if err != nil || n <= 0 || !s.flush() {
			s.b.drop(s.fd)
			return nil
		}
		if n < 64<<10 { // a short read has emptied the socket, so wait for the next event
			return nil
		}
	}
	return nil
}

// read consumes the available data and prepares the response.
func (s *served) read() (int, error) {
	if s.drain > 0 {
		n, err := discard(s.fd, s.b.buf, s.drain)
		if err != nil || n <= 0 {
			return n, err
		}
		s.took(n)
		return max(n, 64<<10), nil // makes the caller read again, because the rest of the body may follow
	}
	n, err := unix.Read(s.fd, s.b.buf)
	if err != nil || n <= 0 {
		return n, err
	}
	p := s.b.buf[:n]
	if len(s.in) > 0 {
		s.in = append(s.in, p...)
		p = s.in
	}
	var rest []byte
	if s.socket {
		rest, err = s.frames(p)
	} else {
		rest, err = s.request(p)
	}
	s.in = append(s.in[:0], rest...)
	return n, err
}

// took accounts for n bytes of the request body, and queues the response after the last one.
func (s *served) took(n int) {
	if s.drain -= n; s.drain == 0 {
		s.out, s.next = s.next, nil
	}
}

func (s *served) flush() bool {
	for len(s.out) > 0 {
		n, err := unix.Write(s.fd, s.out)
		if errors.Is(err, unix.EAGAIN) {
			return true
		}
		if err != nil {
			return false
		}
		s.out = s.out[n:]
	}
	return true
}

var errRequest = errors.New("unexpected request from the proxy")

// request parses a request's headers and as much of its body as p holds. If the headers are incomplete, it returns them as rest.
func (s *served) request(p []byte) (rest []byte, err error) {
	end := bytes.Index(p, []byte("\r\n\r\n"))
	if end < 0 {
		return p, nil
	}
	head, body := p[:end], p[end+4:]
	line, fields, _ := bytes.Cut(head, []byte("\r\n"))
	_, path, ok := bytes.Cut(line, []byte(" "))
	path, _, ok2 := bytes.Cut(path, []byte(" "))
	if !ok || !ok2 {
		return nil, errRequest
	}
	var key, user, tag []byte
	for len(fields) > 0 {
		line, fields, _ = bytes.Cut(fields, []byte("\r\n"))
		switch {
		case fieldIs(line, "content-length:"):
			if s.drain, err = strconv.Atoi(string(bytes.TrimSpace(line[len("content-length:"):]))); err != nil {
				return nil, errRequest
			}
		case fieldIs(line, "transfer-encoding:"):
			s.drain = 1 << 40 // marks a chunked body, which is rejected below
		case fieldIs(line, "sec-websocket-key:"):
			key = bytes.TrimSpace(line[len("sec-websocket-key:"):])
		case fieldIs(line, "if-none-match:"):
			tag = bytes.TrimSpace(line[len("if-none-match:"):])
		case fieldIs(line, userField+":"):
			user = bytes.TrimSpace(line[len(userField)+1:])
		}
	}
	if s.drain == 1<<40 {
		// Chunked bodies are not supported: the load always sends Content-Length, and none of the proxies changes that.
		return nil, errRequest
	}
	if key != nil {
		s.socket, s.out = true, accepted(string(key))
		return nil, nil
	}
	path = bytes.TrimPrefix(path, []byte(documentPath))
	if string(path) == userPath {
		s.next = fmt.Appendf(nil, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(user), user)
	} else {
		s.next = s.b.response(path, tag)
	}
	if len(body) > s.drain {
		return nil, errRequest
	}
	s.took(len(body))
	return nil, nil
}

// response returns the response for path, building it on first use.
func (b *backend) response(path, tag []byte) []byte {
	b.key = append(append(b.key[:0], path...), tag...)
	made, ok := b.answers[string(b.key)]
	if !ok {
		made = makeResponse(string(path), string(tag))
		b.answers[string(b.key)] = made
	}
	return made
}

func makeResponse(path, tag string) []byte {
	for i := range resources {
		if r := &resources[i]; r.path() == path {
			return r.response(tag)
		}
	}

	way, number, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	kind := "text/plain; charset=utf-8"
	if way == "image" {
		kind = "image/png"
	}
	head := "HTTP/1.1 200 OK\r\nServer: bench\r\nContent-Type: " + kind + "\r\nCache-Control: no-store\r\n"

	n, err := strconv.Atoi(number)
	if err != nil || n < 0 || n > 64*mib {
		n = len("ready\n")
	}
	body := pattern(n)
	made := []byte(head + "Content-Length: " + strconv.Itoa(n) + "\r\n\r\n")
	if way == "chunked" {
		made = []byte(head + "Transfer-Encoding: chunked\r\n\r\n")
		for chunk := range chunksOf(body, 16) {
			made = fmt.Appendf(made, "%x\r\n%s\r\n", len(chunk), chunk)
		}
		body = []byte("0\r\n\r\n")
	}
	return append(made, body...)
}

// frames echoes the WebSocket frames in p, and returns any incomplete frame as rest.
func (s *served) frames(p []byte) (rest []byte, err error) {
	for {
		f, n, err := nextFrame(p)
		if err != nil || n == 0 {
			return p, err
		}
		p = p[n:]
		switch f.first {
		case textFrame, closeFrame:
			s.out = appendFrame(s.out, f.first, f.payload, false)
		case pingFrame:
			s.out = appendFrame(s.out, pongFrame, f.payload, false)
		case pongFrame:
		default:
			return nil, errFrame
		}
	}
}

// pattern returns n bytes that repeat with a period of 61. No buffer size is a multiple of 61, so lost or duplicated data is
// detected.
func pattern(n int) []byte {
	const letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ012345678"
	out := make([]byte, n)
	for i := range out {
		out[i] = letters[i%len(letters)]
	}
	return out
}

// chunksOf splits p into at most n non-empty parts of about equal length.
func chunksOf(p []byte, n int) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		size := (len(p) + n - 1) / n
		for len(p) > 0 {
			part := p[:min(size, len(p))]
			p = p[len(part):]
			if !yield(part) {
				return
			}
		}
	}
}

// accepted returns the response that completes a WebSocket handshake (RFC 6455 4.2.2).
func accepted(key string) []byte {
	sum := sha1.Sum([]byte(key + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
	return []byte("HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: " +
		base64.StdEncoding.EncodeToString(sum[:]) + "\r\n\r\n")
}

// A WebSocket frame's first byte holds the FIN bit and the opcode.
const (
	textFrame  = 0x81
	closeFrame = 0x88
	pingFrame  = 0x89
	pongFrame  = 0x8a
)

var errFrame = errors.New("unexpected WebSocket frame")

// frame is a WebSocket frame of at most 125 bytes.
type frame struct {
	first   byte
	payload []byte
}

// nextFrame parses the frame at the start of p and unmasks it in place. size is its encoded length, or 0 if it is incomplete.
func nextFrame(p []byte) (f frame, size int, err error) {
	if len(p) < 2 {
		return f, 0, nil
	}
	n, masked := int(p[1]&0x7f), p[1]&0x80 != 0
	if n > 125 {
		return f, 0, errFrame
	}
	at := 2
	if masked {
		at = 6
	}
	if len(p) < at+n {
		return f, 0, nil
	}
	f = frame{first: p[0], payload: p[at : at+n]}
	if masked {
		for i := range f.payload {
			f.payload[i] ^= p[2+i&3]
		}
	}
	return f, at + n, nil
}

// appendFrame appends a frame to out. Clients must set masked.
func appendFrame(out []byte, first byte, payload []byte, masked bool) []byte {
	if !masked {
		return append(append(out, first, byte(len(payload))), payload...)
	}
	mask := [4]byte{0x37, 0xfa, 0x21, 0x3d}
	out = append(append(out, first, 0x80|byte(len(payload))), mask[:]...)
	for i, c := range payload {
		out = append(out, c^mask[i&3])
	}
	return out
}
