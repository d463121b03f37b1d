package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// Limits of a load report. A report that exceeds them is rejected rather than truncated, because placement would treat a partial
// report as complete.
const (
	MaxReportDocuments = 512
	MaxDocumentKey     = 128 // bytes
)

const (
	// reportNotOfferedRetry is the delay before requesting a load report again from an engine that offers none. It is long because
	// each request adds a 404 to the engine's log.
	reportNotOfferedRetry = 5 * time.Minute

	// reportFailedRetry is the delay after a failed request to an engine that appears to offer load reports.
	reportFailedRetry = 30 * time.Second
)

// The names of the drivers that produce load reports.
const (
	DriverUsher   = "usher"   // the engine API's GET load
	DriverMetrics = "metrics" // a Prometheus page on the engine
	DriverProcess = "process" // the CPU time of the engine's processes

	DriverQlikSense = "qliksense" // the Qlik Sense engine's health check, which is also part of each probe
	DriverQlikView  = "qlikview"  // leaves the load to DriverProcess
)

// Report is an engine's load report. Its JSON form is the response to GET load.
type Report struct {
	Version      int              `json:"version"` // always 1
	LoadPermille *int             `json:"load_permille,omitempty"`
	Sessions     int              `json:"sessions"`
	Documents    []DocumentReport `json:"documents"` // sorted by Key

	// ListTag is set by engines that offer GET documents. It changes whenever that call's response does.
	ListTag string `json:"list_tag,omitempty"`

	Isolation *Isolation  `json:"isolation,omitempty"` // set by engines that run apps
	Apps      *AppsReport `json:"apps,omitempty"`      // only from usher's engine for apps

	Received time.Time `json:"-"` // according to the agent's clock
	Driver   string    `json:"-"` // the source of LoadPermille, such as DriverUsher
}

// DocumentReport is a document that the engine holds in memory.
type DocumentReport struct {
	Key   string `json:"key"`
	Bytes int64  `json:"bytes"`

	Processes  int `json:"processes,omitempty"`   // for engines that run each document in its own processes
	Users      int `json:"users,omitempty"`       // number of users of the document's processes
	CPUPercent int `json:"cpu_percent,omitempty"` // their recent use of the CPU; 100 is one core
}

// Permille returns the load that the engine reports, from 0 to 1000, or -1 if it reports none. peer.EngineLoad uses the same form.
func (r *Report) Permille() int {
	if r == nil || r.LoadPermille == nil {
		return -1
	}
	return *r.LoadPermille
}

// Keys returns the keys of at most limit documents, the largest ones, sorted. It returns nil
// only if the driver does not know which documents the engine holds.
func (r *Report) Keys(limit int) []string {
	if r == nil || r.Documents == nil && (r.Driver == DriverProcess || r.Driver == DriverMetrics) {
		return nil
	}
	docs := slices.Clone(r.Documents)
	slices.SortStableFunc(docs, func(a, b DocumentReport) int { return cmp.Compare(b.Bytes, a.Bytes) })
	docs = docs[:min(limit, len(docs))]
	keys := make([]string, len(docs))
	for i, d := range docs {
		keys[i] = d.Key
	}
	slices.Sort(keys)
	return keys
}

// equivalent reports whether two reports differ too little to wake the reader of Changed. A measured load changes with
// every sample, so it matters only whether it is unknown or saturated.
func (r *Report) equivalent(o *Report) bool {
	if r == nil || o == nil {
		return r == o
	}
	a, b := r.Permille(), o.Permille()
	sameLoad := a == b || r.Driver != DriverUsher && min(a, b) >= 0 && max(a, b) < 1000
	return sameLoad && r.Driver == o.Driver && r.Sessions == o.Sessions && slices.Equal(r.Documents, o.Documents)
}

// ParseReport reads a load report. It ignores unknown members, so that later versions can
// add some.
func ParseReport(b []byte) (*Report, error) {
	var r Report
	if err := json.Unmarshal(b, &r); err != nil {
		return nil, fmt.Errorf("load report: %w", err)
	}
	switch {
	case r.Version != 1:
		return nil, fmt.Errorf("load report: version %d: only version 1 is supported", r.Version)
	case r.LoadPermille != nil && (*r.LoadPermille < 0 || *r.LoadPermille > 1000):
		return nil, fmt.Errorf("load report: load_permille %d: use 0 to 1000", *r.LoadPermille)
	case r.Sessions < 0:
		return nil, fmt.Errorf("load report: sessions %d is negative", r.Sessions)
	case len(r.Documents) > MaxReportDocuments:
		return nil, fmt.Errorf("load report: %d documents: report the %d largest", len(r.Documents), MaxReportDocuments)
	}
	for i, d := range r.Documents {
		if err := checkKey(d.Key); err != nil {
			return nil, fmt.Errorf("load report: document %d: %w", i+1, err)
		}
		if d.Bytes < 0 {
			return nil, fmt.Errorf("load report: document %q: bytes %d is negative", d.Key, d.Bytes)
		}
		if d.Processes < 0 || d.Users < 0 {
			return nil, fmt.Errorf("load report: document %q: processes and users must not be negative", d.Key)
		}
	}
	slices.SortFunc(r.Documents, func(a, b DocumentReport) int { return strings.Compare(a.Key, b.Key) })
	for i := 1; i < len(r.Documents); i++ {
		if r.Documents[i].Key == r.Documents[i-1].Key {
			return nil, fmt.Errorf("load report: document %q appears twice", r.Documents[i].Key)
		}
	}
	return &r, nil
}

func checkKey(k string) error {
	switch {
	case k == "":
		return errors.New("the key is empty")
	case len(k) > MaxDocumentKey:
		return fmt.Errorf("the key is longer than %d bytes", MaxDocumentKey)
	case !utf8.ValidString(k) || strings.ContainsFunc(k, unicode.IsControl):
		return fmt.Errorf("the key %q is not printable UTF-8", k)
	}
	return nil
}

// usherDriver uses the engine API.
type usherDriver struct{ engine *Engine }

func (d *usherDriver) Load(ctx context.Context) (*Report, error) {
	api := d.engine.cfg.API
	if api.Off {
		return nil, nil //nolint:nilnil // see Driver
	}
	resp, err := d.engine.roundTrip(ctx, request{method: http.MethodGet, target: api.Prefix + "load", secret: true})
	if err != nil {
		return nil, contextCause(ctx, err)
	}
	r, err := parseReportResponse(resp, api.SecretFile != "")
	if err != nil {
		return nil, err
	}
	return r, d.engine.refreshListing(ctx, cmp.Or(r, &Report{}).ListTag)
}

// parseReportResponse reads the response to GET load. It returns nil without an error if the engine offers no reports.
func parseReportResponse(resp response, withSecret bool) (*Report, error) {
	switch {
	case resp.status == http.StatusOK && resp.isJSON():
		if resp.truncated {
			return nil, fmt.Errorf("load report: longer than %d bytes", maxBody)
		}
		r, err := ParseReport(resp.body)
		if err != nil {
			return nil, err
		}
		r.Driver = DriverUsher
		return r, nil
	case resp.denied() && withSecret:
		return nil, fmt.Errorf("load report: the engine rejected the shared secret with status %d", resp.status)
	case resp.status < 500 || resp.status == http.StatusNotImplemented:
		return nil, nil //nolint:nilnil // the engine does not offer the call
	}
	return nil, fmt.Errorf("load report: the engine returned status %d", resp.status)
}

func (a response) denied() bool {
	return a.status == http.StatusUnauthorized || a.status == http.StatusForbidden
}
