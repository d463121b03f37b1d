package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/user"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// This file has the calls that only usher's own engine for apps offers. See ADR 0082.

// AppsReport is the part of a load report by which the agent recognizes the engine for apps.
type AppsReport struct {
	Folder     string `json:"folder"`      // the directory of the apps
	SecretsTag string `json:"secrets_tag"` // the tag of the last PUT secrets; empty after a start

	ConfinesSecrets bool `json:"confines_secrets,omitempty"` // an app's variables affect no process that is not isolated yet

	DataFolder string   `json:"data_folder,omitempty"` // the directory of the apps' data
	Kept       []string `json:"kept,omitempty"`        // the apps that should run even without users

	StandardKinds bool `json:"standard_kinds,omitempty"` // see api.AppsEngine
	OwnHosts      bool `json:"own_hosts,omitempty"`      // likewise
	Refreshes     bool `json:"refreshes,omitempty"`      // likewise

	ReadOnly bool `json:"read_only,omitempty"` // it can make an app's folder read-only

	Retiring string `json:"retiring,omitempty"` // after POST retire, the engine's version
}

// Versions makes the call GET versions, which lists the running versions of each app. It returns nil if that fails, as it does with the
// engine of an earlier release.
func (e *Engine) Versions(ctx context.Context) (byApp map[string][]api.AppVersion) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	resp, err := e.roundTrip(ctx, request{method: http.MethodGet, target: e.cfg.API.Prefix + "versions", secret: true, limit: 4 << 20})
	if err != nil || resp.status != http.StatusOK || json.Unmarshal(resp.body, &byApp) != nil {
		return nil
	}
	return byApp
}

// StopRequest is the body of POST stop, which stops an app without cutting its work. The agent repeats it until the state is StopDone,
// and only then ends the app's sessions.
type StopRequest struct {
	Document string `json:"document"`
	Held     bool   `json:"held,omitempty"` // the agent has been holding new requests; without that, the engine stops nothing
}

// Stop is the response to POST stop.
type Stop struct {
	State string `json:"state"`
}

// The states of a Stop.
const (
	StopServing = "serving" // the app has work in the background, and should get new requests meanwhile
	StopWaiting = "waiting" // new requests must wait, so that the app comes to rest
	StopDone    = "done"    // no process is left that has served users
)

// Stop makes the call POST stop, and reports whether the state is StopServing or StopDone. The stop is also done if the engine is dead, or
// does not know the call or the app.
func (e *Engine) Stop(ctx context.Context, app string, held bool) (serves, done bool) {
	if e.DeadFor() > 0 {
		return false, true
	}

	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	body, _ := json.Marshal(StopRequest{app, held}) // Encoding a string cannot fail.
	resp, err := e.roundTrip(ctx, request{method: http.MethodPost, target: e.cfg.API.Prefix + "stop", body: body, secret: true})
	if err != nil { // A slow response is no proof that the app is at rest.
		return false, false
	}

	var out Stop
	if resp.status != http.StatusOK || json.Unmarshal(resp.body, &out) != nil {
		return false, true
	}
	serves = out.State == StopServing
	return serves, !serves && out.State != StopWaiting
}

// TrialRequest is the body of POST trial. The first request with an ID begins a trial start, and later ones return its state.
type TrialRequest struct {
	Document   string `json:"document"`
	ID         string `json:"id"`          // see api.TrialSpec
	SecretsTag string `json:"secrets_tag"` // the trial begins only once the engine has these secrets

	// Scan starts nothing. It gives TrialScanned once the engine has the version that is in the app's folder now.
	Scan bool `json:"scan,omitempty"`
	// Drop, with Scan, also makes the engine forget all earlier versions, and waits until their processes have exited.
	Drop bool `json:"drop,omitempty"`
	// Elsewhere, instead of ID, names a trial that this node skips. Earlier failures then no longer keep the app away from it.
	Elsewhere string `json:"elsewhere,omitempty"`
}

// TrialScanned is the state for a TrialRequest with Scan that has been carried out.
const TrialScanned = "scanned"

// Trial is the response to POST trial. Its fields are those of api.Trial.
type Trial struct {
	State   string   `json:"state"`
	Version string   `json:"version,omitempty"`
	Detail  string   `json:"detail,omitempty"`
	Output  []string `json:"output,omitempty"`
	Warning string   `json:"warning,omitempty"`
	Folder  string   `json:"folder,omitempty"`
	Written []string `json:"written,omitempty"`

	// NeedsData, which api.Trial lacks, says that the app has saved files here, and could not after a deployment without the key data.
	NeedsData bool `json:"needs_data,omitempty"`

	OlderPages int `json:"older_pages,omitempty"`
	// OlderClients likewise counts the programs that remain there for a few minutes, because they have an open event stream.
	OlderClients int `json:"older_clients,omitempty"`
}

// Try makes the call POST trial. ctx must have a deadline.
func (e *Engine) Try(ctx context.Context, r TrialRequest) (t Trial, _ error) {
	body, _ := json.Marshal(r) // Encoding strings cannot fail.
	resp, err := e.roundTrip(ctx, request{method: http.MethodPost, target: e.cfg.API.Prefix + "trial", body: body, secret: true})
	if err != nil {
		return t, err
	}
	if resp.status != http.StatusOK {
		return t, fmt.Errorf("the engine returned status %d", resp.status)
	}
	return t, json.Unmarshal(resp.body, &t)
}

// MaxSecretsBody is the size limit of PUT secrets in bytes. It allows for the most that the cluster stores.
const MaxSecretsBody = 8 << 20

// Secrets is the body of PUT secrets, which replaces the secrets of all apps.
type Secrets struct {
	Tag  string                `json:"tag"` // changes whenever a secret does
	Apps map[string]AppSecrets `json:"apps"`

	Hosts map[string]string `json:"hosts,omitempty"` // the host names of the apps that have their own, which are not secret
}

// AppSecrets holds one app's secrets, or the reason why it does not get them and therefore must not start.
type AppSecrets struct {
	Variables map[string][]byte `json:"variables,omitempty"`
	Withheld  string            `json:"withheld,omitempty"`
}

// Reasons for withholding secrets.
const (
	NotIsolated      = "the engine does not isolate its apps; set isolate: true in the node's file, and see usher doctor"
	NotAuthenticated = "the agent cannot authenticate the engine; run it on the agent's machine as the user " + appsUser +
		", or connect to it with https"
)

const appsUser = "usher-apps"

// SendSecrets makes the call PUT secrets. It leaves out the values unless the engine isolates its apps and is authenticated, and
// reports whether it is authenticated. ctx must have a deadline.
// inDemo waives the isolation.
func (e *Engine) SendSecrets(ctx context.Context, s Secrets, inDemo bool) (authenticated bool, _ error) {
	e.mu.Lock()
	addr, report := e.localAddr, e.load.report
	e.mu.Unlock()
	owner := listenerOwner(addr)
	conn, err := e.connect(ctx)
	if err != nil {
		return false, err
	}
	// While the engine is down, any local user can listen on its port, and would also learn the shared secret. So only a certificate
	// or the socket's owner counts. The owner is checked before and after connecting, in case the port has changed hands.
	authenticated = e.tls != nil || addrIfLocal(conn) == addr && mayRunApps(owner) && listenerOwner(addr) == owner
	if !authenticated {
		s = s.withheld(NotAuthenticated)
	} else if isIsolated := report != nil && report.Isolation.Has(RuleFiles); !isIsolated && !inDemo {
		s = s.withheld(NotIsolated)
	}
	return authenticated, e.putSecrets(ctx, conn, s)
}

func (e *Engine) putSecrets(ctx context.Context, conn net.Conn, s Secrets) error {
	defer func() { _ = conn.Close() }()
	body, _ := json.Marshal(s) // Encoding strings and bytes cannot fail.
	c := request{method: http.MethodPut, target: e.cfg.API.Prefix + "secrets", body: body, secret: true}
	head, err := e.requestHead(c)
	if err != nil {
		return err
	}
	resp, err := exchange(ctx, conn, head, c)
	if err == nil && resp.status != http.StatusNoContent {
		err = fmt.Errorf("the engine returned status %d", resp.status)
	}
	return err
}

func (s Secrets) withheld(why string) Secrets {
	out := Secrets{Tag: s.Tag, Apps: map[string]AppSecrets{}, Hosts: s.Hosts}
	for app := range s.Apps {
		out.Apps[app] = AppSecrets{Withheld: why}
	}
	return out
}

// mayRunApps reports whether a user is root, the agent's own, or the one of the engine's service.
func mayRunApps(id int) bool {
	if id == UnknownUser {
		return false
	}
	u, err := user.Lookup(appsUser)
	return id == 0 || id == os.Getuid() || err == nil && u.Uid == strconv.Itoa(id)
}

// RunsApps reports whether the engine is usher's own engine for apps.
func (e *Engine) RunsApps() bool {
	report := e.Status().Report
	return report != nil && report.Apps != nil
}

// Exit makes the call POST exit, after which the engine stops its apps and systemd starts it again. ctx must have a deadline.
func (e *Engine) Exit(ctx context.Context) error { return e.order(ctx, "exit") }

// Retire is like Exit, but the engine waits until it has no users.
func (e *Engine) Retire(ctx context.Context) error { return e.order(ctx, "retire") }

// Retiring returns the version of an engine that waits to exit, or "".
func (e *Engine) Retiring() string {
	if report := e.Status().Report; report != nil && report.Apps != nil {
		return report.Apps.Retiring
	}
	return ""
}

func (e *Engine) order(ctx context.Context, call string) error {
	resp, err := e.roundTrip(ctx, request{method: http.MethodPost, target: e.cfg.API.Prefix + call, secret: true})
	if err == nil && resp.status != http.StatusNoContent {
		err = fmt.Errorf("the engine returned status %d", resp.status)
	}
	return err
}
