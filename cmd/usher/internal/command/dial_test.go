package command

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestCommandsGoToAHealthyNodeOrElseToOneThatResponds(t *testing.T) {
	probe := func(ctx context.Context, node string) (api.Health, error) {
		switch node {
		case "hung":
			<-ctx.Done()
			return api.Health{}, ctx.Err()
		case "dead":
			return api.Health{}, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
		case "untrusted":
			return api.Health{}, new(tls.CertificateVerificationError)
		case "isolated":
			return api.Health{Status: api.HealthNoQuorum}, nil
		}
		return api.Health{Status: api.HealthOK}, nil
	}
	for _, tt := range []struct {
		nodes, want string
		after       time.Duration
	}{
		{"first second", "first", 0},
		{"dead isolated healthy", "healthy", 0},
		{"hung hung healthy", "healthy", 2 * headStart},
		{"untrusted isolated dead", "isolated", 0},
		{"hung untrusted", "untrusted", probeTime + 2*headStart},
		{"dead hung", "", probeTime + 2*headStart},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			if got := chooseNode(t.Context(), strings.Fields(tt.nodes), probe); got != tt.want || time.Since(began) != tt.after {
				t.Errorf("among %s, the choice is %q after %s, want %q after %s", tt.nodes, got, time.Since(began), tt.want, tt.after)
			}
		})
	}
}

func TestProxyIsUsedOnlyIfTheDirectConnectionFails(t *testing.T) {
	const address = "https://admin.example"
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodConnect && r.Host == "admin.example:443" {
			w.WriteHeader(http.StatusTeapot)
		}
	}))
	defer proxy.Close()
	for _, c := range []struct {
		noProxy string
		direct  error
		want    string
	}{{"", net.ErrClosed, "teapot"}, {"", nil, "direct"}, {".example", net.ErrClosed, "direct"}} {
		p := &Program{Env: func(key string) (string, bool) {
			return map[string]string{"https_proxy": proxy.URL, "NO_PROXY": c.noProxy}[key], true
		}}
		client, err := api.NewClient(api.ClientConfig{
			Address: address,
			Dial:    func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("direct") },
			Proxy: p.fallbackProxy(address, func(string, string) (net.Conn, error) {
				conn, _ := net.Pipe()
				return conn, c.direct
			}),
		})
		testkit.OK(t, err)
		if _, err := client.Health(t.Context()); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%+v: the request ends with %v, want %q", c, err, c.want)
		}
	}
}
