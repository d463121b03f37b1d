package admin

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/fsm"
)

func TestBrowserBehindAProxyIsToldWhatToConfigure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		for _, tt := range []struct {
			name, host, origin string
			status             int
		}{
			{"the proxy replaces Host", "", "http://console.example", http.StatusForbidden},
			{"the proxy drops the port", "localhost", "http://localhost:8000", http.StatusForbidden},
			{"the name is not configured", "console.example", "http://console.example", http.StatusMisdirectedRequest},
		} {
			q := request{method: "POST", path: "/console/enter", host: tt.host, header: map[string]string{"Origin": tt.origin, "Accept": "text/html,*/*"}}
			got := r.do(t.Context(), n1, originTCP, q)
			if body := string(got.body); got.status != tt.status || !strings.HasPrefix(got.header.Get("Content-Type"), "text/html") ||
				!strings.Contains(body, "Host $http_host") || !strings.Contains(body, "--api-name") {
				t.Errorf("%s: %d %s", tt.name, got.status, body)
			}
			q.path = "/v1/sign-in"
			r.do(t.Context(), n1, originTCP, q).problem(t) // API paths still get a JSON error.
		}
	})
}

func TestCookieIsSecureBehindTLS(t *testing.T) {
	for name, value := range map[string]string{"Origin": "https://console.example", "X-Forwarded-Proto": "https", "Cookie": "__Host-usher_tls=1", "Via": "plain"} {
		runInBubble(t, name, func(t *testing.T) {
			r := newTestCluster(t)
			got := r.do(t.Context(), n1, originTCP, request{
				method: "POST", path: "/v1/sign-in", body: `{"token": "` + r.tok.admin + `"}`,
				header: map[string]string{name: value, "Sec-Fetch-Site": "same-origin", "Content-Type": "application/json"},
			})
			secure := map[string]bool{}
			for _, k := range (&http.Response{Header: got.header}).Cookies() {
				secure[k.Name] = k.Secure
			}
			want := value != "plain"
			if is, set := secure[cookieName]; !set || is != want || secure["__Host-usher_tls"] != want {
				t.Errorf("%d %q", got.status, got.header["Set-Cookie"])
			}
		})
	}
}

func TestScopedTokenReadsItsEngines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.tr.must(t, &fsm.UpdateNode{ID: n1, Tags: &[]string{"fin"}})
		client := r.client(n1, r.token(fsm.RoleOperator, []string{"nothing"}, []string{"fin"}))
		all, err := r.client(n1, r.tok.admin).Engines(t.Context())
		if err != nil || len(all.Items) < 2 {
			t.Fatal(all, err)
		}
		for _, e := range all.Items {
			got, err := client.Engine(t.Context(), e.ID)
			if (err == nil) != (e.Node.ID == n1) || len(got.Documents) > 0 {
				t.Errorf("%s: %+v, %v", e.ID, got, err)
			}
		}
	})
}
