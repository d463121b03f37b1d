package qlik

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/engine"
)

const (
	enginePort     = "4747"
	repositoryPort = "4242"
	healthPath     = "/engine/healthcheck"
)

// Sense is the driver qliksense. It is safe for concurrent use.
type Sense struct {
	Dial         engine.DialFunc
	Host         string // host of the engine and the repository
	ServerName   string // the name in the certificates of both services
	Certificates string // directory of the exported certificates; "" if the node has none

	unusable atomic.Bool // the last Load could not read the certificates
}

// CanReload implements engine.ProductDriver.
func (s *Sense) CanReload() bool { return s.Certificates != "" && !s.unusable.Load() }

// Load implements engine.Driver. A problem with the credentials does not make the engine unhealthy: users do not depend on them,
// and they would expire on all nodes at once.
func (s *Sense) Load(ctx context.Context) (*engine.Report, error) {
	h, err := s.health(ctx)
	s.unusable.Store(codeOf(err) == engine.CodeNotOffered)
	switch {
	case err == nil:
		return h.report(), nil
	case codeOf(err) == engine.CodeNotOffered, codeOf(err) == engine.CodeDenied:
		return nil, err
	}
	return nil, fmt.Errorf("%w: %w", engine.ErrUnhealthy, err)
}

// Check implements engine.ProductDriver.
func (s *Sense) Check(ctx context.Context) (string, error) {
	h, err := s.health(ctx)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("Qlik Sense engine %.40s accepts the certificate", engine.SingleLine(h.Version)), nil
}

// Reload implements engine.Driver. The document is an app's ID, or "task:" and the ID of a task in the repository.
func (s *Sense) Reload(ctx context.Context, r engine.ReloadRequest) (engine.ReloadResult, *engine.ReloadError) {
	return runReload(ctx, r, func(ctx context.Context, document string, out output) (string, error) {
		c, err := s.open()
		if err != nil {
			return "", err
		}
		defer c.transport.CloseIdleConnections()
		if id, ok := strings.CutPrefix(document, "task:"); ok {
			return "The Qlik Sense task succeeded.", follow(ctx, &repositoryTask{client: c, id: id, out: out}, out)
		}
		return "The app was reloaded and saved.", reloadApp(ctx, c, document, out)
	})
}

// senseClient calls the services of one Qlik Sense machine.
type senseClient struct {
	transport *http.Transport
	host      string
}

func (s *Sense) open() (*senseClient, error) {
	const key = "engine.qlik_certificates"
	if s.Certificates == "" {
		return nil, hint.WithPage(
			fail(engine.CodeNotOffered, "this node has no Qlik Sense certificates, so it cannot read the load or reload apps"),
			"set "+key+" in its configuration", "docs/qlik/qliksense.md")
	}
	var pems [3][]byte
	for i, name := range []string{"client.pem", "client_key.pem", "root.pem"} {
		text, err := readCredential(filepath.Join(s.Certificates, name), key)
		if err != nil {
			return nil, err
		}
		pems[i] = []byte(text)
	}
	const advice = "export the certificates in PEM format, with the secret key and without a password"
	cert, err := tls.X509KeyPair(pems[0], pems[1])
	if err != nil {
		return nil, hint.With(fail(engine.CodeNotOffered, "client.pem and client_key.pem in %s: %v", s.Certificates, err), advice)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pems[2]) {
		return nil, hint.With(fail(engine.CodeNotOffered, "root.pem in %s contains no certificate", s.Certificates), advice)
	}
	return &senseClient{host: s.Host, transport: newTransport(s.Dial, &tls.Config{
		MinVersion: tls.VersionTLS12, RootCAs: roots, ServerName: s.ServerName,
		// Windows may request the certificate only after the handshake, and with an incomplete list of issuers.
		Renegotiation:        tls.RenegotiateOnceAsClient,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil },
	})}, nil
}

// call sends a request without a body, and decodes the response into out unless that is nil. Status 404 becomes engine.CodeUnknown.
func (c *senseClient) call(ctx context.Context, method, port, target string, out any) error {
	key := rand.Text()[:16]
	path, query, _ := strings.Cut(target, "?")
	url := "https://" + net.JoinHostPort(c.host, port) + path + strings.TrimSuffix("?xrfkey="+key+"&"+query, "&")
	resp, err := roundTrip(ctx, c.transport, method, url, http.Header{
		"X-Qlik-Xrfkey": {key}, "X-Qlik-User": {"UserDirectory=INTERNAL; UserId=sa_repository"},
		"Accept": {"application/json"}, "Content-Type": {"application/json"},
	}, nil)
	switch {
	case err != nil:
		return err
	case resp.denied():
		return hint.With(fail(engine.CodeDenied, "%s returned status %d", path, resp.status), "export the certificates again")
	case resp.status == http.StatusNotFound:
		return fail(engine.CodeUnknown, "%s returned status 404", path)
	case resp.status/100 != 2:
		return fail(engine.CodeFailed, "%s returned status %d: %.200q", path, resp.status, resp.body)
	case out == nil:
		return nil
	}
	if err := json.Unmarshal(resp.body, out); err != nil {
		return unexpected(path, err)
	}
	return nil
}

// health is the response to the health check. It omits memory, which engines fill with caches; Saturated covers a real shortage.
type health struct {
	Version   string
	CPU       struct{ Total *float64 } // percent
	Session   struct{ Total int }
	Saturated bool // old versions omit it
	Apps      *struct {
		Active   []string `json:"active_docs"`
		Loaded   []string `json:"loaded_docs"`
		InMemory []string `json:"in_memory_docs"`
	}
}

func (s *Sense) health(ctx context.Context) (health, error) {
	var h health
	c, err := s.open()
	if err != nil {
		return h, err
	}
	defer c.transport.CloseIdleConnections()
	if err := c.call(ctx, http.MethodGet, enginePort, healthPath, &h); err != nil {
		return h, err
	}
	return h, h.validate()
}

func (h health) validate() error {
	if h.CPU.Total == nil || *h.CPU.Total < 0 || h.Apps == nil {
		return unexpected(healthPath, fmt.Sprintf("cpu.total or apps is missing or invalid (version %.40q)", h.Version))
	}
	return nil
}

// report converts a valid health check response to a load report. Gossip carries only the largest documents, and Qlik Sense reports no
// sizes, so report makes them up: 3 for an active app, 2 for a loaded one, and 1 for one that is only in memory.
func (h health) report() *engine.Report {
	// CPU use alone stays below 1000, because only the engine's own Saturated flag means saturation.
	load := int(min(*h.CPU.Total*10, 999))
	if h.Saturated {
		load = 1000
	}
	sizes := map[string]int64{}
	lists := [][]string{h.Apps.Active, h.Apps.Loaded, h.Apps.InMemory}
	for i, apps := range lists {
		for _, id := range apps {
			usable := id != "" && len(id) <= engine.MaxDocumentKey && id == engine.SingleLine(id) && !strings.HasPrefix(id, "SessionApp")
			if usable && sizes[id] == 0 && len(sizes) < engine.MaxReportDocuments {
				sizes[id] = int64(len(lists) - i)
			}
		}
	}
	r := &engine.Report{Version: 1, Driver: engine.DriverQlikSense, LoadPermille: &load, Sessions: max(h.Session.Total, 0)}
	for _, id := range slices.Sorted(maps.Keys(sizes)) {
		r.Documents = append(r.Documents, engine.DocumentReport{Key: id, Bytes: sizes[id]})
	}
	return r
}
