package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/scrub"
	"github.com/ushercluster/usher/fsm/peer"
)

// Limits of GET documents and GET log.
const (
	MaxListedDocuments = 2000
	MaxLogLines        = 1000
	MaxListBody        = 4 << 20 // bytes, for either response

	maxListedText = 300 // bytes that are kept of a listed document's title, description, version and error
)

// DocumentList is the response to GET documents.
type DocumentList struct {
	Documents []ListedDocument `json:"documents"`
}

// ListedDocument is a document that users can open, whether or not it is loaded.
type ListedDocument struct {
	Key         string `json:"key"`
	Title       string `json:"title,omitempty"`
	Description string `json:"description,omitempty"`
	Version     string `json:"version,omitempty"` // the version that new users get
	Error       string `json:"error,omitempty"`   // why the newest version cannot be served, or has recently crashed

	Discards bool `json:"discards,omitempty"` // from the engine for apps: the app writes files that it does not get back

	// Refused, with Discards, describes a write that the app's read-only folder has refused. Hash covers it only through Error,
	// which has this text too, unless a failure takes its place.
	Refused string `json:"refused,omitempty"`

	Data time.Time `json:"data,omitzero"` // from that engine too: the time of the script's output in Version
}

// DocumentLog is the response to GET log.
type DocumentLog struct {
	Lines []LogLine `json:"lines"` // oldest first
}

// LogLine is one line of a document's output, without the line break.
type LogLine struct {
	Time time.Time `json:"time"`
	Text string    `json:"text"`
}

// ParseDocumentList reads the response to GET documents, sorts it and shortens its texts. It skips documents with an invalid or
// repeated key, so that one of them cannot hide all others.
func ParseDocumentList(b []byte) (*DocumentList, error) {
	var l DocumentList
	if err := json.Unmarshal(b, &l); err != nil {
		return nil, err
	}
	if len(l.Documents) > MaxListedDocuments {
		return nil, fmt.Errorf("it has %d documents; list at most %d", len(l.Documents), MaxListedDocuments)
	}
	l.Documents = slices.DeleteFunc(l.Documents, func(d ListedDocument) bool { return checkKey(d.Key) != nil })
	slices.SortStableFunc(l.Documents, func(a, b ListedDocument) int { return strings.Compare(a.Key, b.Key) })
	l.Documents = slices.CompactFunc(l.Documents, func(a, b ListedDocument) bool { return a.Key == b.Key })
	secrets := scrub.New()
	for i := range l.Documents {
		d := &l.Documents[i]
		// Remove secrets from the error, because it may quote an app's output, and viewers can read it.
		d.Error = secrets.Text(d.Error[:min(len(d.Error), 4*maxListedText)])
		d.Refused = secrets.Text(d.Refused[:min(len(d.Refused), 4*maxListedText)])
		for _, text := range []*string{&d.Title, &d.Description, &d.Version, &d.Error, &d.Refused} {
			*text = SingleLine((*text)[:min(len(*text), maxListedText)])
		}
	}
	return &l, nil
}

// Hash identifies the list's content. It is never 0.
func (l *DocumentList) Hash() uint64 {
	if !slices.ContainsFunc(l.Documents, func(d ListedDocument) bool { return d.Discards }) {
		return l.baseHash()
	}

	// Earlier releases hash this type's name and fields. Data needs no part in the hash, because it changes only with Version.
	type ListedDocument struct {
		Key, Title, Description, Version, Error string
		Discards                                bool
	}
	var all []ListedDocument
	for _, d := range l.Documents {
		all = append(all, ListedDocument{d.Key, d.Title, d.Description, d.Version, d.Error, d.Discards})
	}
	h := fnv.New64a()
	fmt.Fprintf(h, "%#v", all)
	return h.Sum64() | 1
}

// baseHash is Hash for a list without Discards. Neither may change, because agents reject a list that lacks the announced hash.
func (l *DocumentList) baseHash() uint64 {
	type released struct{ key, title, description, version, err string }
	var all []released
	for _, d := range l.Documents {
		all = append(all, released{d.Key, d.Title, d.Description, d.Version, d.Error})
	}
	h := fnv.New64a()
	fmt.Fprintf(h, "%q", all)
	return h.Sum64() | 1
}

// Listing is the last list of documents that an engine has sent. The zero value means that the engine offers none.
type Listing struct {
	Documents []ListedDocument // sorted by key; read-only
	Hash      uint64           // see DocumentList.Hash

	tag string
}

// refreshListing fetches the list of documents if tag, which is from the latest load report, has changed.
func (e *Engine) refreshListing(ctx context.Context, tag string) error {
	if tag == e.Status().Listing.tag {
		return nil
	}
	var next Listing
	if tag != "" {
		resp, err := e.getLong(ctx, "documents")
		if err != nil {
			return fmt.Errorf("list of documents: %w", err)
		}
		l, err := ParseDocumentList(resp.body)
		if err != nil {
			return fmt.Errorf("list of documents: %w", err)
		}
		next = Listing{l.Documents, l.Hash(), tag}
	}
	e.updateLoad(func(l *loadState) { l.listing = next })
	signal(e.changed)
	return nil
}

// getLong makes an API call whose response may have MaxListBody bytes. Any status but 200 is an error.
func (e *Engine) getLong(ctx context.Context, call string) (response, error) {
	resp, err := e.roundTrip(ctx, request{method: http.MethodGet, target: e.cfg.API.Prefix + call, secret: true, limit: MaxListBody})
	switch {
	case err != nil:
	case resp.status != http.StatusOK:
		err = fmt.Errorf("the engine returned status %d", resp.status)
	case resp.truncated:
		err = fmt.Errorf("the response is longer than %d bytes", MaxListBody)
	}
	return resp, err
}

var terminalCodes = regexp.MustCompile(`\x1b\[[0-9;?]*[A-Za-z]`)

// Log returns the last lines of a document's output, without color codes. Unless before is zero, they precede that time. ctx must have
// a deadline.
func (e *Engine) Log(ctx context.Context, document string, lines int, before time.Time) ([]LogLine, error) {
	query := url.Values{"document": {document}, "lines": {strconv.Itoa(lines)}}
	if !before.IsZero() {
		query.Set("before", before.Format(time.RFC3339Nano))
	}

	resp, err := e.getLong(ctx, "log?"+query.Encode())
	var l DocumentLog
	if err == nil {
		err = json.Unmarshal(resp.body, &l)
	}
	if err != nil && resp.status != http.StatusNotFound { // An engine that lacks the document or the call has no lines.
		return nil, fmt.Errorf("read a log of engine %s: %w", e.Name(), err)
	}
	last := l.Lines[max(0, len(l.Lines)-lines):]
	for i := range last {
		last[i].Text = terminalCodes.ReplaceAllString(last[i].Text, "")
	}
	return last, nil
}

// UnloadRequest is the body of POST unload, start and repair.
type UnloadRequest struct {
	Document string `json:"document"`
}

// Running returns the keys of the listed documents that the engine has loaded, if it is healthy.
func (e *Engine) Running() (keys []string) {
	if s := e.Status(); s.Listing.Hash != 0 && s.Report != nil && s.Health == peer.Healthy {
		for _, d := range s.Report.Documents {
			keys = append(keys, d.Key)
		}
	}
	return keys
}

// Unload asks an engine that lists its documents to close a document that has no sessions. It returns true if the engine responds that
// the document is not closed yet. It returns false if the call fails, because the caller checks the document's files in any case.
func (e *Engine) Unload(ctx context.Context, document string) (busy bool) {
	return e.postDocument(ctx, "unload", document) == http.StatusConflict
}

// Apps returns the names of the apps, and those among them that should run even without users. ok is false unless this is usher's own
// engine for apps.
func (e *Engine) Apps() (all, kept []string, ok bool) {
	s := e.Status()
	if s.Report == nil || s.Report.Apps == nil {
		return nil, nil, false
	}
	for _, d := range s.Listing.Documents {
		all = append(all, d.Key)
	}
	if s.Health == peer.Healthy {
		kept = s.Report.Apps.Kept
	}
	return all, kept, true
}

// DeadFor returns how long the engine has been dead, or zero if it is not.
func (e *Engine) DeadFor() time.Duration {
	if s := e.Status(); !s.LostAt.IsZero() {
		return e.now().Sub(s.Since)
	}
	return 0
}

// Start makes the call POST start, after which an app whose home is this node starts the processes that it keeps.
func (e *Engine) Start(ctx context.Context, app string) { e.postDocument(ctx, "start", app) }

// Repair makes the call POST repair, after which the engine gives the agent's group access to all files in an app's data folder.
func (e *Engine) Repair(ctx context.Context, app string) { e.postDocument(ctx, "repair", app) }

// postDocument makes a call about a document, and returns its status, or 0 if it fails. The callers repeat such calls as necessary.
func (e *Engine) postDocument(ctx context.Context, call, document string) int {
	if s := e.Status(); s.Listing.Hash == 0 || s.Health != peer.Healthy {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	body, _ := json.Marshal(UnloadRequest{document}) // Encoding a string cannot fail.
	resp, _ := e.roundTrip(ctx, request{method: http.MethodPost, target: e.cfg.API.Prefix + call, body: body, secret: true})
	return resp.status
}
