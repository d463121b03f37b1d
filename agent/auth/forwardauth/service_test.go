package forwardauth

import (
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func config(address string) Config {
	return Config{
		URL: address, User: "remote-user", Groups: "Remote-Groups", Separator: ",", Copy: []string{"remote-email"}, Timeout: time.Minute,
		Name: func(value string) (string, error) {
			if value == "bad" {
				return "", errors.New("no name")
			}
			return strings.ToLower(value), nil
		},
	}
}

// ask sends q to a test server with the given handler.
func ask(t *testing.T, q *Question, answer http.HandlerFunc) (*Answer, error) {
	t.Helper()
	server, by := httptest.NewServer(answer), Tune(&http.Transport{})
	defer server.Close()
	defer by.CloseIdleConnections()
	return New(config(server.URL+"/verify?a=b"), by).Ask(t.Context(), q)
}

func TestServiceGetsForwardedHeadersButNoForgedOnes(t *testing.T) {
	q := &Question{
		Method: "POST", Secure: true, Host: "bi.example:8443", Target: "/doc/a%20b?c=d",
		Client: "192.0.2.7", ID: "id", Cookies: []string{"a=1", "b=2"},
		Header: http.Header{"Accept": {"text/html"}, "Authorization": {"Basic eDp5"}},
	}
	for _, name := range []string{
		"Cookie", "Remote-User", "X-Forwarded-Uri", "X-Forwarded-Host", "X-Forwarded-Port", "Forwarded",
		"X-Original-Uri", "X-Original-Url", "X-Auth-Request-Redirect",
		"Upgrade", "Content-Length", "If-None-Match", "Range", "Accept-Encoding",
	} {
		q.Header.Set(name, "forged")
	}
	want := http.Header{
		"Accept": {"text/html"}, "Authorization": {"Basic eDp5"}, "Cookie": {"a=1; b=2"}, "X-Request-Id": {"id"},
		"X-Forwarded-Method": {"POST"}, "X-Forwarded-Proto": {"https"},
		"X-Forwarded-Host": {"bi.example:8443"}, "X-Forwarded-Uri": {"/doc/a%20b?c=d"},
		"X-Forwarded-For": {"192.0.2.7"}, "X-Real-Ip": {"192.0.2.7"}, "X-Original-Method": {"POST"},
		"X-Original-Url": {"https://bi.example:8443/doc/a%20b?c=d"},
	}
	_, err := ask(t, q, func(_ http.ResponseWriter, r *http.Request) {
		if diff := cmp.Diff(want, r.Header); diff != "" || r.Method != http.MethodGet || r.RequestURI != "/verify?a=b" {
			t.Errorf("the service got %s %s, want GET /verify?a=b; headers (-want +got):\n%s", r.Method, r.RequestURI, diff)
		}
	})
	if err != nil {
		t.Error(err)
	}
}

func TestServiceResponseIsInterpretedAsUserRefusalOrError(t *testing.T) {
	for name, c := range map[string]struct {
		status int
		header http.Header
		body   string
		want   *Answer // nil if an error is expected
	}{
		"a user": {
			202, http.Header{
				"Remote-User": {"Ada"}, "Remote-Groups": {"a, b,,", "c|d"}, "Remote-Email": {"a@x"},
				"Remote-Name": {"A"}, "Set-Cookie": {"s=1"},
			}, "ok",
			&Answer{User: "ada", Groups: []string{"a", "b", "c|d"}, Header: http.Header{"Remote-Email": {"a@x"}}, Cookies: []string{"s=1"}},
		},
		"an anonymous user has no groups": {204, http.Header{"Remote-Groups": {"a"}}, "", &Answer{Header: http.Header{}}},
		"a redirect is not followed": {
			302, http.Header{
				"Location": {"/login"}, "Set-Cookie": {"s=1", "t=2"}, "Remote-User": {"ada"},
				"X-Usher-Error": {"x"}, "Cache-Control": {"public"},
			}, "",
			&Answer{Refusal: &Refusal{302, http.Header{"Location": {"/login"}}, []byte{}}, Cookies: []string{"s=1", "t=2"}},
		},
		"a challenge": {
			401, http.Header{"Www-Authenticate": {"Basic"}, "Content-Type": {"text/html"}}, "no",
			&Answer{Refusal: &Refusal{401, http.Header{"Www-Authenticate": {"Basic"}, "Content-Type": {"text/html"}}, []byte("no")}},
		},
		"two users":        {200, http.Header{"Remote-User": {"ada", "ben"}}, "", nil},
		"no name":          {200, http.Header{"Remote-User": {"bad"}}, "", nil},
		"not modified":     {304, nil, "", nil},
		"a failure":        {500, http.Header{"Remote-User": {"ada"}}, "", nil},
		"too long a head":  {200, http.Header{"Remote-Groups": {strings.Repeat("g", maxHead)}}, "", nil},
		"too long a body":  {200, nil, strings.Repeat("x", maxBody+1), nil},
		"a body cut short": {200, http.Header{"Content-Length": {"9"}}, "x", nil},
	} {
		got, err := ask(t, &Question{}, func(w http.ResponseWriter, _ *http.Request) {
			maps.Copy(w.Header(), c.header)
			w.WriteHeader(c.status)
			_, _ = w.Write([]byte(c.body))
		})
		if diff := cmp.Diff(c.want, got); diff != "" || (err != nil) != (c.want == nil) {
			t.Errorf("%s: Ask returned the error %v and this result (-want +got):\n%s", name, err, diff)
		}
	}
	if a, err := New(config(""), nil).Ask(t.Context(), &Question{}); err == nil {
		t.Errorf("Ask without an address = %+v, want an error", a)
	}
}

func TestCheckURLRequiresHTTPSExceptOnLoopback(t *testing.T) {
	for address, good := range map[string]bool{
		"https://auth.example/a?b=c": true, "http://127.0.0.1:4180": true, "http://localhost/": true, "http://[::1]:9091/": true,
		"http://auth.example/": false, "http://localhost.example/": false,
		"https://a:b@auth.example/": false, "https://auth.example/#a": false,
		"auth.example": false, "https://:1/": false, "ftp://localhost/": false,
	} {
		if err := CheckURL(address); (err == nil) != good {
			t.Errorf("CheckURL(%q) = %v, want valid: %t", address, err, good)
		}
	}
}
