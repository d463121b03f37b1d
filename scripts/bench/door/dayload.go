//go:build linux

package door

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2/hpack"
)

// endedSessions is the number of cookies that returning users bring in turn. It lasts for a quarter of a million requests.
const endedSessions = 256

// dayLoad generates the workload day. Half of its users speak HTTP/2, and half HTTP/1.1.
type dayLoad struct {
	tlsLoad
	tags  [len(resources)]string // the ETags that the proxy has sent
	ended []string               // the cookies of sessions that have ended
	asked atomic.Int64
}

// day runs the workload.
func (t *task) day() error {
	all := &dayLoad{tlsLoad: tlsLoad{t: t}}
	if err := all.prepare(); err != nil {
		return err
	}

	var users sync.WaitGroup
	for i := range uint64(t.Connections) { //nolint:gosec // not negative
		users.Go(func() { all.fail(all.browse(i)) })
	}
	return all.measure(&users)
}

// prepare checks each response byte by byte, and ends the sessions whose users will return.
func (all *dayLoad) prepare() (err error) {
	c, err := all.t.connect()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	cookie, err := all.t.introduce(c)
	if err != nil {
		return err
	}
	for i := range resources {
		if all.tags[i], err = all.verify(c, &resources[i], cookie); err != nil {
			return fmt.Errorf("%s: %w", resources[i].name, err)
		}
	}

	for range endedSessions {
		if cookie, err = all.t.endedCookie(c); err != nil {
			return err
		}
		all.ended = append(all.ended, cookie)
	}
	return nil
}

// verify requests a resource as a browser without a cache does, and returns its ETag.
func (all *dayLoad) verify(c io.ReadWriter, r *resource, cookie string) (tag string, err error) {
	resp, body, err := exchange(c, all.overHTTP1(r, all.fields(r, "", cookie)))
	if err != nil {
		return "", err
	}

	isPacked := resp.Header.Get("Content-Encoding") == "gzip"
	if isPacked != r.packs {
		return "", fmt.Errorf("the response %s has the Content-Encoding %q", resp.Status, resp.Header.Get("Content-Encoding"))
	}
	if isPacked {
		plain, err := gzip.NewReader(bytes.NewReader(body))
		if err == nil {
			body, err = io.ReadAll(plain)
		}
		if err != nil {
			return "", fmt.Errorf("decompress the response: %w", err)
		}
	}

	if !bytes.Equal(body, r.fill(r.size)) {
		return "", fmt.Errorf("answered %s with %d bytes that are not those of the engine: %.200s", resp.Status, len(body), body)
	}
	return resp.Header.Get("Etag"), nil
}

// fields returns the headers of a request. tag and cookie may be empty.
func (all *dayLoad) fields(r *resource, tag, cookie string) [][2]string {
	fields := r.browserFields(all.t.Host)
	if r.status == http.StatusNotModified && tag != "" {
		fields = append(fields, [2]string{"if-none-match", tag})
	}
	if cookie != "" {
		fields = append(fields, [2]string{"cookie", cookie})
	}
	return fields
}

func (all *dayLoad) overHTTP1(r *resource, fields [][2]string) []byte {
	request := fmt.Appendf(nil, "%s %s HTTP/1.1\r\nHost: %s\r\n", r.method(), documentPath+r.path(), all.t.Host)
	for _, f := range fields {
		request = append(request, http.CanonicalHeaderKey(f[0])+": "+f[1]+"\r\n"...)
	}
	return append(append(request, "\r\n"...), jsonRows(r.posted)...)
}

func (all *dayLoad) overHTTP2(r *resource, fields [][2]string) []hpack.HeaderField {
	out := []hpack.HeaderField{
		{Name: ":method", Value: r.method()}, {Name: ":authority", Value: all.t.Host}, {Name: ":scheme", Value: "https"},
		{Name: ":path", Value: documentPath + r.path()},
	}
	for _, f := range fields {
		values := []string{f[1]}
		if f[0] == "cookie" { // Browsers send each cookie by itself, so that HPACK can index it.
			values = strings.Split(f[1], "; ")
		}
		for _, v := range values {
			out = append(out, hpack.HeaderField{Name: f[0], Value: v})
		}
	}
	return out
}

// A request is sent by a function that was prepared for it, so that the load spends its time on sending.
type (
	dayRequest func() (status, got int, err error)
	preparer   func(r *resource, fields [][2]string) dayRequest
)

// browse is one user, who requests the resources in a shuffled order until the run ends.
func (all *dayLoad) browse(user uint64) (err error) {
	cookie, err := all.t.newSession()
	if err != nil {
		return err
	}
	prepare, conn, err := all.open(user%2 == 0)
	if err != nil {
		return err
	}
	defer conn.Close()

	var usual [len(resources)]dayRequest
	for i := range resources {
		usual[i] = prepare(&resources[i], all.fields(&resources[i], all.tags[i], cookie))
	}

	order := dayOrder(user)
	for step := 0; !all.over.Load(); step++ {
		i := order[step%len(order)]
		r, send := &resources[i], usual[i]
		switch n := all.asked.Add(1); {
		case n%opensEvery == 0:
			send = prepare(r, all.fields(r, all.tags[i], all.t.Cookie))
		case n%returnsEvery == 1:
			send = prepare(r, all.fields(r, all.tags[i], all.ended[n/returnsEvery%endedSessions]))
		}

		status, got, err := send()
		if err := errors.Join(err, r.check(status, got)); err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		all.received.Add(int64(got))
		all.done.Add(1)
	}
	return nil
}

// check returns an error unless a response has the status and the length that the resource should have.
func (r *resource) check(status, got int) error {
	isRight := got == r.size
	switch {
	case r.status == http.StatusNotModified:
		isRight = got == 0
	case r.packs:
		isRight = got > 0 && got < r.size
	}

	if status != r.status || !isRight {
		return fmt.Errorf("answered %d with %d bytes", status, got)
	}
	return nil
}

// open connects a user.
func (all *dayLoad) open(isHTTP2 bool) (preparer, io.Closer, error) {
	protocol := "http/1.1"
	if isHTTP2 {
		protocol = "h2"
	}
	config, err := all.t.tlsConfig(protocol)
	if err != nil {
		return nil, nil, err
	}
	conn, err := connectTLS(all.t.Address, config)
	if err != nil {
		return nil, nil, err
	}
	_ = conn.SetDeadline(time.Time{}) // A broken connection fails the first request.

	if !isHTTP2 {
		buf, a := make([]byte, 16<<10), new(response)
		return func(r *resource, fields [][2]string) dayRequest {
			request := all.overHTTP1(r, fields)
			return func() (int, int, error) {
				err := askOver(conn, request, buf, a)
				return a.status, a.got, err
			}
		}, conn, nil
	}

	c, err := openH2(conn)
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("begin HTTP/2: %w", err), conn.Close())
	}
	return func(r *resource, fields [][2]string) dayRequest {
		head, body := all.overHTTP2(r, fields), jsonRows(r.posted)
		return func() (int, int, error) { return c.ask(head, body) }
	}, conn, nil
}
