package run

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport/memnet"
)

func TestValidateRejectsInvalidOrUnsafeCalls(t *testing.T) {
	good := Call{Method: "POST", URL: "https://bi.example.com:8443/hook?a=b", Body: "{}", Status: []int{202, 302},
		Header: []Header{{"Content-Type", "application/json"}, {"X-A", ""}, {"X-A", "é\t1"}}}
	with := func(change func(*Call)) Call {
		c := good
		change(&c)
		return c
	}
	at := func(u string) Call { return with(func(c *Call) { c.URL = u }) }
	header := func(name, value string) Call { return with(func(c *Call) { c.Header = []Header{{name, value}} }) }
	tests := []struct {
		name string
		call Call
		want string // part of the error; "" for none
	}{
		{"good", good, ""},
		{"the least", Call{URL: "http://[::1]"}, ""},
		{"method", with(func(c *Call) { c.Method = "TRACE" }), "method"},
		{"method in lower case", with(func(c *Call) { c.Method = "get" }), "method"},
		{"no URL", at(""), "scheme"},
		{"states", at("http://engine.example/.well-known/usher/sessions"), "engine API"},
		{"states in another spelling", at("http://engine.example/%2EWell-Known//./usher%2fsessions"), "engine API"},
		{"log of an app", at("http://engine.example/.well-known/usher/log?document=hr"), "engine API"},
		{"health of an engine", at("http://engine.example/.well-known/usher/health"), ""},
		{"load of an engine", at("http://engine.example/.well-known/usher/load"), ""},
		{"reload in an engine", at("http://engine.example/.well-known/usher/reload"), ""},
		{"states behind another call", at("http://engine.example/.well-known/usher/load/../sessions"), "engine API"},
		{"session of a user", header("x_usher-session", "dd768ddec2eef984"), "only for doors"},
		{"file", at("file:///etc/passwd"), "scheme"},
		{"no host", at("http:///x"), "no host"},
		{"port alone", at("http://:80/"), "no host"},
		{"opaque", at("http:bi.example.com"), "no host"},
		{"user", at("http://ada@bi.example.com/"), "user or password"},
		{"large port", at("http://x:65536/"), "port"},
		{"port 0", at("http://x:0/"), "port"},
		{"line break", at("http://x/\r\nX: y"), "is invalid"},
		{"fragment", at("http://x/#a"), "#"},
		{"long URL", at("http://x/" + strings.Repeat("a", MaxURLBytes)), "URL has"},
		{"empty header", header("", "x"), "header"},
		{"header with a space", header("X A", "x"), "header"},
		{"header with a colon", header("X:", "x"), "header"},
		{"two headers in one", header("X", "a\r\nY: b"), "control character"},
		{"host", header("host", "x"), "set automatically"},
		{"framing", header("transfer-ENCODING", "chunked"), "set automatically"},
		{"many headers", with(func(c *Call) { c.Header = make([]Header, MaxHeaders+1) }), "headers"},
		{"large", with(func(c *Call) { c.Body = strings.Repeat("a", MaxCallBytes) }), "at most 32768"},
		{"status", with(func(c *Call) { c.Status = []int{101} }), "status 101"},
		{"many statuses", with(func(c *Call) { c.Status = make([]int, MaxStatuses+1) }), "statuses"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			err := tt.call.Validate()
			if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("Validate = %v, want %q", err, tt.want)
			}
		})
	}
}

func TestValidationErrorsContainNoSecrets(t *testing.T) {
	for _, c := range []Call{
		{URL: "http://ada:geheim@x/"}, {URL: "http://x/?key=geheim#geheim"}, {URL: "http://ada:geheim@x:y/"}, {URL: "http://x/%zz?geheim"},
		{URL: "http://x", Header: []Header{{"Authorization", "geheim\n"}}},
	} {
		if err := c.Validate(); err == nil || strings.Contains(err.Error(), "geheim") {
			t.Errorf("Validate(%+v) = %v, want an error without the secret", c, err)
		}
	}
}

// callerOf serves h in memory, and returns a Caller that reaches it at http://site.
func callerOf(t *testing.T, h http.HandlerFunc) *Caller {
	t.Helper()
	host := memnet.New().Host("site", "10.0.0.1")
	ln, err := host.Listen(t.Context(), "tcp", ":80")
	testkit.OK(t, err)
	srv := &http.Server{Handler: h}
	go srv.Serve(ln)
	t.Cleanup(func() { srv.Close() })
	return NewCaller(&http.Transport{DialContext: host.DialContext})
}

func TestCallSucceedsOnlyForAcceptedStatuses(t *testing.T) {
	tests := []struct {
		name      string
		answer    int
		accept    []int
		want      string // the error; "" for none
		permanent bool
	}{
		{"success", 200, nil, "", false},
		{"any success", 204, nil, "", false},
		{"not an accepted status", 200, []int{202}, "the server returned 200 OK", false},
		{"an accepted status", 404, []int{202, 404}, "", false},
		{"not found", 404, nil, "the server returned 404 Not Found", true},
		{"slow request", 408, nil, "the server returned 408 Request Timeout", false},
		{"too early", 425, nil, "the server returned 425 Too Early", false},
		{"too many", 429, nil, "the server returned 429 Too Many Requests", false},
		{"server's fault", 503, nil, "the server returned 503 Service Unavailable", false},
		{"no known status", 599, nil, "the server returned 599", false},
		{"redirect", 302, nil, "the server returned 302 Found, and redirects are not followed", false},
		{"permanent redirect", 308, nil, "the server returned 308 Permanent Redirect, and redirects are not followed", true},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			asked := 0
			c := callerOf(t, func(w http.ResponseWriter, _ *http.Request) {
				asked++
				w.Header().Set("Location", "http://site/elsewhere")
				w.WriteHeader(tt.answer)
			})
			var out bytes.Buffer
			err := c.Do(t.Context(), Call{URL: "http://site/", Status: tt.accept}, &out)
			checkError(t, err, tt.want, tt.permanent)
			if asked != 1 {
				t.Errorf("the server got %d requests, want 1", asked)
			}
			if want := strings.TrimSpace(fmt.Sprint(tt.answer, " ", http.StatusText(tt.answer))) + "\n"; out.String() != want {
				t.Errorf("printed %q, want %q", &out, want)
			}
		})
	}
}

// checkError checks that err is the expected *Error, or nil if want is empty.
func checkError(t *testing.T, err error, want string, permanent bool) {
	t.Helper()
	if err == nil {
		if want != "" {
			t.Errorf("no error, want %q", want)
		}
		return
	}
	if e, ok := errors.AsType[*Error](err); !ok || e.Message != want || e.Permanent != permanent {
		t.Errorf("error = %#v, want %q, permanent: %t", err, want, permanent)
	}
}

func TestCallSendsRequestExactlyAsConfigured(t *testing.T) {
	t.Setenv("HTTP_PROXY", "http://10.0.0.2:3128")
	var got []string
	c := callerOf(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		got = []string{
			r.Method, r.RequestURI, r.Host, r.UserAgent(), strings.Join(r.Header["X-A"], ","), r.Header.Get("Accept-Encoding"), string(body),
		}
		io.WriteString(w, "thanks")
	})
	var out bytes.Buffer
	call := Call{Method: "PUT", URL: "http://site/a%2Fb?c=d", Header: []Header{{"x-a", "1"}, {"X-A", "2"}}, Body: "hello"}
	testkit.OK(t, c.Do(t.Context(), call, &out))
	if diff := cmp.Diff([]string{"PUT", "/a%2Fb?c=d", "site", "usher", "1,2", "", "hello"}, got); diff != "" {
		t.Errorf("the request (-want +got):\n%s", diff)
	}
	if out.String() != "200 OK\nthanks" {
		t.Errorf("Do printed %q, want the status line and the body", &out)
	}
}

func TestInvalidHTTPCallIsNotSent(t *testing.T) {
	c := NewCaller(&http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { panic("dialled") }})
	checkError(t, c.Do(t.Context(), Call{URL: "ftp://x"}, io.Discard), `URL scheme "ftp": use http or https`, true)
}

func TestDialErrorIsReportedAsRetryable(t *testing.T) {
	no := errors.New("169.254.169.254 is forbidden")
	c := NewCaller(&http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return nil, no }})
	err := c.Do(t.Context(), Call{URL: "http://169.254.169.254/latest"}, io.Discard)
	checkError(t, err, "no response: "+no.Error(), false)
	if !errors.Is(err, no) {
		t.Errorf("Do = %v, want it to wrap the dial error", err)
	}
}

func TestCallIsUnsentOnlyIfItHadNoConnection(t *testing.T) {
	c := callerOf(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/drop" {
			panic(http.ErrAbortHandler)
		}
		http.Redirect(w, r, "http://10.0.0.1:81/", http.StatusTemporaryRedirect)
	})
	for address, want := range map[string]bool{
		"http://10.0.0.1:81/":      true, // Nothing listens there.
		"https://10.0.0.1:80/":     true, // The handshake fails.
		"http://10.0.0.1/drop":     false,
		"http://10.0.0.1/redirect": false,
	} {
		got := outcomeOf(c.Do(t.Context(), Call{Method: "POST", URL: address}, io.Discard))
		if got.Err == nil || got.Unsent != want {
			t.Errorf("POST %s: error %v, unsent %t; want an error, and unsent %t", address, got.Err, got.Unsent, want)
		}
	}
}

func TestEndlessResponseIsTruncated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		left := make(chan struct{})
		c := callerOf(t, func(w http.ResponseWriter, _ *http.Request) {
			defer close(left)
			for line := []byte(strings.Repeat("x", 1000)); ; {
				if _, err := w.Write(line); err != nil {
					return
				}
			}
		})
		var out bytes.Buffer
		if err := c.Do(t.Context(), Call{URL: "http://site/"}, &out); err != nil {
			t.Error(err)
		}
		<-left
		noted := strings.HasSuffix(out.String(), "x\n(truncated after 65536 bytes)\n")
		if n := out.Len(); n < MaxResponseBytes || n > MaxResponseBytes+100 || !noted {
			t.Errorf("Do printed %d bytes, want MaxResponseBytes and a note on the truncation", n)
		}
	})
}

var errLate = errors.New("the run took longer than the task's timeout")

func TestSlowResponseIsStreamedUntilContextEnds(t *testing.T) {
	tests := []struct {
		name  string
		serve http.HandlerFunc
		err   string
		out   string
	}{
		{"no header", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, "no response: " + errLate.Error(), ""},
		{"a body that drips", func(w http.ResponseWriter, r *http.Request) {
			for r.Context().Err() == nil {
				io.WriteString(w, "drip ")
				w.(http.Flusher).Flush()
				select {
				case <-time.After(400 * time.Millisecond):
				case <-r.Context().Done():
				}
			}
		}, "the response was interrupted: " + errLate.Error(), "200 OK\ndrip drip drip "},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := callerOf(t, tt.serve)
				ctx, cancel := context.WithTimeoutCause(t.Context(), time.Second, errLate)
				defer cancel()
				began := time.Now()
				var out bytes.Buffer
				err := c.Do(ctx, Call{URL: "http://site/"}, &out)
				checkError(t, err, tt.err, false)
				if !errors.Is(err, errLate) || time.Since(began) != time.Second {
					t.Errorf("Do returned after %s with %v, want the context's cause after 1s", time.Since(began), err)
				}
				if out.String() != tt.out {
					t.Errorf("Do printed %q, want %q", &out, tt.out)
				}
			})
		})
	}
}

func TestHTTPSCallRequiresTrustedCertificate(t *testing.T) {
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	srv.Config.ErrorLog = nil
	srv.StartTLS()
	defer srv.Close()
	c := NewCaller(&http.Transport{DialContext: new(net.Dialer).DialContext})
	if err := c.Do(t.Context(), Call{URL: srv.URL}, io.Discard); err == nil {
		t.Error("Do with an untrusted certificate succeeded, want an error")
	}
	c.transport.TLSClientConfig.RootCAs = srv.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs
	if err := c.Do(t.Context(), Call{URL: srv.URL}, io.Discard); err != nil {
		t.Error(err)
	}
}

// A proxy's error page may quote the request that it got, including the proxy's password.
func TestProxyErrorPagesAreOmittedFromOutput(t *testing.T) {
	for status, header := range map[int]string{407: "Proxy-Authenticate", 503: "X-Squid-Error"} {
		c := callerOf(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set(header, "x")
			w.WriteHeader(status)
			r.Header.Write(w)
		})
		c.transport.Proxy = http.ProxyURL(&url.URL{Scheme: "http", Host: "site", User: url.UserPassword("usher", "secret")})
		var out bytes.Buffer
		if err := c.Do(t.Context(), Call{URL: "http://site/"}, &out); err == nil || out.String() != statusText(status)+"\n" {
			t.Errorf("printed %q (%v), want only the status", &out, err)
		}
	}
}

func TestMaskRedactsSecretsAcrossWrites(t *testing.T) {
	secrets := []string{"abc", "abcabd", "x=1", "", "long-secret"}
	for in, want := range map[string]string{
		"":                     "",
		"nothing":              "nothing",
		"abc":                  "***",
		"ababcab":              "ab***",
		"abcabc":               "******",
		"abcabd abca":          "*** ***",
		"Bearer long-secret\n": "Bearer ***\n",
		"cut: long-se":         "cut: ***",
		"x=x=1x":               "x=***x",
	} {
		for size := 1; size <= len(in)+1; size++ { // for every write size
			var out bytes.Buffer
			m := newMask(&out, secrets)
			for rest := in; rest != ""; {
				n := min(size, len(rest))
				if wrote, err := m.Write([]byte(rest[:n])); wrote != n || err != nil {
					t.Fatalf("Write = %d, %v, want %d and no error", wrote, err, n)
				}
				rest = rest[n:]
			}
			m.end()
			if out.String() != want {
				t.Errorf("%q in pieces of %d: %q, want %q", in, size, &out, want)
			}
		}
	}
}

// Secrets that a server echoes are redacted, both in the body and in error messages.
func TestSecretsEchoedByServerAreRedacted(t *testing.T) {
	const secret = "hunter2-hunter2"
	call := Call{URL: "http://site/", Header: []Header{{"Authorization", "Bearer " + secret}}, Secrets: []string{secret}}
	for _, broken := range []bool{false, true} {
		c := callerOf(t, func(w http.ResponseWriter, r *http.Request) {
			said := r.Header.Get("Authorization")
			if !broken {
				io.WriteString(w, said)
				return
			}
			conn, _, err := http.NewResponseController(w).Hijack()
			if err != nil {
				t.Error(err)
				return
			}
			defer conn.Close()
			io.WriteString(conn, "HTTP/1.1 200 OK\r\n"+said+"\r\n\r\n")
		})
		var out bytes.Buffer
		err := c.Do(t.Context(), call, &out)
		told := out.String()
		if err != nil {
			told += err.Error()
		}
		if strings.Contains(told, "hunter2") || !strings.Contains(told, "Bearer ***") || (err != nil) != broken {
			t.Errorf("malformed response = %t: Do printed %q and returned %v, want the secret redacted, and an error only if malformed",
				broken, &out, err)
		}
	}
}
