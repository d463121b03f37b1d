package http1

import (
	"bufio"
	"bytes"
	"io"
	"net/http"
	"net/http/httputil"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// requestView holds the parts of a request on which this package and net/http must agree.
type requestView struct {
	Method, URI, Host, Body string
	Minor                   int
	Length                  int64
	Close                   bool
	Header                  http.Header
	Rest                    string
}

// FuzzRequest checks that net/http parses every accepted request identically: method, target, host, headers, body, and the start of
// the next request. How the input is split must not matter.
func FuzzRequest(f *testing.F) {
	for _, s := range []string{
		browserHead, get + "\r\n", post + "Content-Length: 3\r\n\r\nabcGET",
		post + "Transfer-Encoding: chunked\r\nTrailer: X\r\n\r\n3\r\nabc\r\n0\r\nX: y\r\n\r\nGET",
		"GET http://a/b%20c?d HTTP/1.1\r\nHost: A\r\nConnection: close, x\r\n\r\n",
		"GET http://[::1]:80 HTTP/1.1\r\nHost: [::1]:80\r\n\r\n",
		"0 http://A/\"00 HTTP/1.0\r\nHost:A\r\n\r\n",
		"GET //a/%2f?%zz HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", "\r\n" + get + "X: \t y\t\r\nx:\r\n\r\n",
		"g!t /a;b=c?d=e|f HTTP/1.1\r\nHost: a_b\r\nPragma: no-cache\r\n\r\n",
		post + "Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
		get + "Connection: upgrade\r\nUpgrade: websocket\r\n\r\n\x81\x00",
		post + "Expect: 100-continue\r\nContent-Length: 1\r\n\r\na", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		if len(in) > 4096 {
			return
		}
		s, err := parseRequest(t, string(in), Limits{})
		if err != nil || s.N == 0 {
			return
		}
		ours, whole := ourView(t, in)
		theirs, e := theirView(bytes.TrimPrefix(in, []byte("\r\n")), whole)
		if e != nil {
			t.Fatalf("net/http rejects %q with %v, want it to accept what http1 does", in, e)
		}
		if s.Scheme != "" { // In absolute-form, net/http takes the host from the target, whose case may differ.
			theirs.Host = strings.ToLower(theirs.Host)
			ours.Host = strings.ToLower(ours.Host)
		}
		if diff := cmp.Diff(theirs, ours, cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%q: -net/http +http1:\n%s", in, diff)
		}
	})
}

// ourView parses a request with a Reader, and reports whether the body was complete. If it was not, the body and the input after it are
// not compared.
func ourView(t *testing.T, in []byte) (v requestView, whole bool) {
	r := NewReader(&scriptedConn{in: string(in), step: 11}, NewBuffers(Limits{}))
	q, err := r.ReadRequest()
	if err != nil {
		t.Fatalf("ReadRequest rejects %q with %v, want it to accept what Parse does", in, err)
	}
	v = requestView{
		Method: string(q.Method), URI: string(q.AppendTarget(nil)), Host: string(q.Host), Minor: int(q.Minor), Close: !q.KeepAlive,
		Header: http.Header{},
	}
	if v.Length = max(q.ContentLength, 0); q.Chunked {
		v.Length = -1
	}
	for _, p := range pairs(&q.Fields) {
		k := http.CanonicalHeaderKey(p[0])
		v.Header[k] = append(v.Header[k], p[1])
	}
	if v.Body, err = readAll(r); err != nil {
		v.Body = ""
		return v, false
	}
	rest, _ := io.ReadAll(r.conn)
	v.Rest = string(r.Buffered()) + string(rest)
	return v, true
}

func theirView(in []byte, whole bool) (v requestView, err error) {
	br := bufio.NewReaderSize(bytes.NewReader(in), 8<<10)
	q, err := http.ReadRequest(br)
	if err != nil {
		return v, err
	}
	v = requestView{
		Method: q.Method, URI: q.RequestURI, Host: q.Host, Minor: q.ProtoMinor, Length: q.ContentLength, Close: q.Close, Header: q.Header,
	}
	if q.URL.Scheme != "" {
		if v.URI = q.URL.RawPath; v.URI == "" { // RawPath is set only if the path was sent in another encoding than the default one.
			v.URI = q.URL.EscapedPath()
		}
		if v.URI == "" {
			v.URI = "/"
		}
		if q.URL.RawQuery != "" || q.URL.ForceQuery {
			v.URI += "?" + q.URL.RawQuery
		}
	}
	if len(q.TransferEncoding) > 0 { // net/http removes this header, so restore it for the comparison.
		v.Header["Transfer-Encoding"] = headerOf(in, "transfer-encoding")
	}
	for _, name := range []string{"Host", "Trailer"} {
		if values := headerOf(in, name); values != nil {
			v.Header[name] = values
		}
	}
	if c := headerOf(in, "cache-control"); c == nil {
		delete(v.Header, "Cache-Control") // The request has no such header, but net/http may have derived one from Pragma.
	}
	if !whole {
		return v, nil
	}
	body, err := io.ReadAll(q.Body)
	if err != nil {
		return v, err
	}
	rest, _ := io.ReadAll(br)
	v.Body, v.Rest = string(body), string(rest)
	return v, nil
}

// headerOf parses the raw lines independently.
func headerOf(in []byte, name string) (values []string) {
	head, _, _ := strings.Cut(string(in), "\r\n\r\n")
	for _, line := range strings.Split(head, "\r\n")[1:] {
		if k, v, _ := strings.Cut(line, ":"); strings.EqualFold(k, name) {
			values = append(values, strings.Trim(v, " \t"))
		}
	}
	return values
}

// FuzzResponse checks that net/http parses every accepted response identically, except for differences that it does not expose.
func FuzzResponse(f *testing.F) {
	for _, s := range []string{
		"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc", "HTTP/1.1 200\r\n\r\nabc",
		"HTTP/1.0 304 Not Modified\r\nConnection: keep-alive\r\n\r\n",
		"HTTP/1.1 200 \r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n",
		"HTTP/1.1 200 OK\r\nContent-Length: 3\r\nContent-Length: 3\r\n\r\nabc",
		"HTTP/1.0 100 \n0:\x7f\n\n", "HTTP/1.1 100 Continue\r\n\r\n", "HTTP/1.1 204 No Content\r\nContent-Length: 3\r\n\r\n",
	} {
		f.Add([]byte(s), false)
		f.Add([]byte(s), true)
	}
	f.Fuzz(func(t *testing.T, in []byte, head bool) {
		if len(in) > 4096 {
			return
		}
		method := "GET"
		if head {
			method = "HEAD"
		}
		a, n, perr := parseResponse(t, string(in), method)
		if perr != nil || n == 0 {
			return
		}
		known := slices.Clone(in)
		// This package accepts control characters in values, as browsers and nginx do. net/http does not, so replace them in its input.
		for i, c := range known[:n] {
			if c < ' ' && c != '\t' && c != '\r' && c != '\n' || c == 0x7f {
				known[i] = '.'
			}
		}
		p, err := http.ReadResponse(bufio.NewReaderSize(bytes.NewReader(known), 8<<10), &http.Request{Method: method})
		if err != nil {
			t.Fatalf("net/http rejects %q with %v, want it to accept what http1 does", in, err)
		}
		r := NewReader(&scriptedConn{in: string(in), step: 11}, NewBuffers(Limits{}))
		if _, err = r.ReadResponse([]byte(method)); err != nil {
			t.Fatalf("ReadResponse rejects %q with %v, want it to accept what Parse does", in, err)
		}
		body, err := readAll(r)
		theirs, err2 := io.ReadAll(p.Body)
		switch {
		case p.StatusCode != a.Status || p.ProtoMinor != int(a.Minor):
			t.Errorf("%q: net/http read status %d in HTTP/1.%d, want %d in HTTP/1.%d", in, p.StatusCode, p.ProtoMinor, a.Status, a.Minor)
		// net/http does not decode chunks in HTTP/1.0 (see doc.go), so the bodies are not compared.
		case a.Framing.Kind == Chunked && a.Minor == 0:
		case err == nil && (err2 != nil || string(theirs) != body):
			t.Errorf("%q: net/http read %q, %v; want %q as in http1", in, theirs, err2, body)
		case a.KeepAlive && a.Framing.Kind != UntilClose && p.Close:
			t.Errorf("%q: net/http would close the connection, want it kept as in http1", in)
		}
	})
}

// FuzzChunked checks that net/http decodes every accepted body identically.
func FuzzChunked(f *testing.F) {
	for _, s := range []string{
		"3\r\nabc\r\n0\r\n\r\n", "0\r\n\r\n", "1;a=b\r\na\r\n00A\r\n0123456789\r\n0;x\r\nX: y\r\nHost: b\r\n\r\nGET",
		"5\r\n0\r\n\r\n\r\n0\r\n\r\n",
		"1\na\n0\n\n", "fffffffffffffff\r\na", "1 ;a\r\na\r\n0\r\n\r\n",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		if len(in) > 8192 {
			return
		}
		d, err := decodeAll(t, Framing{Kind: Chunked}, string(in))
		if err != nil || !d.Done {
			return
		}
		br := bufio.NewReaderSize(bytes.NewReader(in), 16<<10)
		data, e := io.ReadAll(httputil.NewChunkedReader(br))
		if e != nil || string(data) != d.Data {
			t.Errorf("%q: net/http read %q, %v; want %q as in http1", in, data, e, d.Data)
		}
		if rest, _ := io.ReadAll(br); !strings.HasSuffix(string(rest), d.Rest) {
			t.Errorf("%q: net/http left %q, want it to end with %q as in http1", in, rest, d.Rest)
		}
	})
}
