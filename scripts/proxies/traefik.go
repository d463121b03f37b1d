//go:build unix

package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"go.yaml.in/yaml/v3"
)

// static and dynamic are the parts of Traefik's configuration that the examples use; any other key is refused.
type static struct {
	EntryPoints map[string]struct {
		Address   string
		Transport struct {
			RespondingTimeouts struct {
				ReadTimeout time.Duration `yaml:"readTimeout"`
			} `yaml:"respondingTimeouts"`
		}
	} `yaml:"entryPoints"`
	Providers struct{ File struct{ Filename string } }
}

type dynamic struct {
	HTTP struct {
		Routers map[string]struct {
			Rule, Service string
			EntryPoints   []string `yaml:"entryPoints"`
			TLS           struct{}
		}
		Services map[string]struct {
			LoadBalancer struct {
				Servers     []struct{ URL string }
				HealthCheck struct {
					Path              string
					Interval, Timeout time.Duration
				} `yaml:"healthCheck"`
			} `yaml:"loadBalancer"`
		}
	}
	TLS struct {
		Certificates []struct {
			CertFile string `yaml:"certFile"`
			KeyFile  string `yaml:"keyFile"`
		}
	}
}

func readStrictly(file string, into any) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	d := yaml.NewDecoder(f)
	d.KnownFields(true)
	if err := d.Decode(into); err != nil {
		return fmt.Errorf("read %s: %w", file, err)
	}
	return nil
}

// standInForTraefik imitates Traefik, which Debian does not package. Following Traefik's documentation (EntryPoints, Forwarded
// Headers), it passes Host unchanged, and replaces the client's X-Forwarded-* and X-Real-Ip headers. It does no health checks.
func standInForTraefik(ctx context.Context, file string) error {
	var s static
	var d dynamic
	if err := readStrictly(file, &s); err != nil {
		return err
	}
	if err := readStrictly(s.Providers.File.Filename, &d); err != nil {
		return err
	}
	router := d.HTTP.Routers["usher"]
	var doors []*url.URL
	for _, server := range d.HTTP.Services[router.Service].LoadBalancer.Servers {
		door, err := url.Parse(server.URL)
		if err != nil {
			return err
		}
		doors = append(doors, door)
	}
	if len(doors) == 0 || len(router.EntryPoints) != 1 || len(d.TLS.Certificates) != 1 {
		return errors.New("the configuration needs servers, an entry point and a certificate")
	}
	var turn atomic.Int64
	passOn := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		door := doors[int(turn.Add(1))%len(doors)]
		r.Out.URL.Scheme, r.Out.URL.Host = door.Scheme, door.Host
		forwardAsTraefik(r)
	}}
	entry := s.EntryPoints[router.EntryPoints[0]]
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", entry.Address)
	if err != nil {
		return fmt.Errorf("open the entry point: %w", err)
	}
	server := &http.Server{ReadHeaderTimeout: 10 * time.Second, ReadTimeout: entry.Transport.RespondingTimeouts.ReadTimeout,
		TLSConfig: &tls.Config{MinVersion: tls.VersionTLS12}, Handler: passOn}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	err = server.ServeTLS(l, d.TLS.Certificates[0].CertFile, d.TLS.Certificates[0].KeyFile)
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

func forwardAsTraefik(r *httputil.ProxyRequest) {
	h := r.Out.Header
	for name := range h {
		if strings.HasPrefix(strings.ReplaceAll(name, "_", "-"), "X-Forwarded-") {
			h.Del(name)
		}
	}
	user, _, _ := net.SplitHostPort(r.In.RemoteAddr)
	_, port, err := net.SplitHostPort(r.In.Host)
	if err != nil {
		port = "443"
	}
	proto := "https"
	if strings.EqualFold(r.In.Header.Get("Upgrade"), "websocket") {
		proto = "wss"
	}
	server, _ := os.Hostname()
	for name, value := range map[string]string{
		"X-Forwarded-For": user, "X-Forwarded-Host": r.In.Host, "X-Forwarded-Port": port, "X-Forwarded-Proto": proto,
		"X-Forwarded-Server": server, "X-Real-Ip": user,
	} {
		h.Set(name, value)
	}
}
