package engine

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"time"

	"github.com/ushercluster/usher/fsm"
)

// This file has the call POST refresh of the engine for apps. The run lasts as long as the connection, so the engine keeps nothing for
// a caller that has gone. See ADR 0122.

// RefreshType is the media type of the response to POST refresh: RefreshLines up to one with Output or Error, and after Output, the
// content of fsm.OutputFile.
const RefreshType = "application/vnd.usher.refresh"

// MaxOutputBytes is the most that a node can allow a script to write.
const MaxOutputBytes = 2 << 30

// RefreshRequest is the body of POST refresh, which runs the script of an app's newest code.
type RefreshRequest struct {
	Document       string `json:"document"`
	Zone           string `json:"zone"`
	SecretsTag     string `json:"secrets_tag"` // the script starts only once the engine has these secrets
	TimeoutSeconds int    `json:"timeout_seconds"`

	// LastOutput is the content ID of the app's published fsm.OutputFile, or NoOutput.
	LastOutput string `json:"last_output,omitempty"`
}

// NoOutput is RefreshRequest.LastOutput if the app has none.
const NoOutput = "none"

// RefreshLine is one line of JSON in the response.
type RefreshLine struct {
	Text      string         `json:"text,omitempty"` // a line that the script or the engine has printed
	Output    *RefreshOutput `json:"output,omitempty"`
	Error     string         `json:"error,omitempty"` // never quotes the script's output, because viewers can read it
	Permanent bool           `json:"permanent,omitempty"`
}

// RefreshOutput describes what a script has written.
type RefreshOutput struct {
	Script string    `json:"script"`
	Began  time.Time `json:"began"`
	Files  int       `json:"files"`
	Bytes  int64     `json:"bytes"` // of the files, which is a little less than the archive has

	Incremental bool `json:"incremental,omitempty"` // it continues RefreshRequest.LastOutput, and may replace no other
}

// RefreshError is a failure that the engine has reported.
type RefreshError struct {
	Message   string
	Permanent bool // another attempt would fail too
}

func (e *RefreshError) Error() string { return e.Message }

// Refresh runs an app's script, writes its lines to text, and passes the archive of its output to store. ctx must have a deadline. If it
// ends, the script is killed.
func (e *Engine) Refresh(ctx context.Context, r RefreshRequest, text io.Writer, store func(RefreshOutput, io.Reader) error) error {
	body, _ := json.Marshal(r) // Encoding strings and numbers cannot fail.
	head, err := e.requestHead(request{method: http.MethodPost, target: e.cfg.API.Prefix + "refresh", body: body, secret: true, accept: RefreshType})
	if err != nil {
		return err
	}

	conn, err := e.connect(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()

	// While the engine is down, any local user can listen on its port, and would choose the data for all nodes.
	if owner := listenerOwner(addrIfLocal(conn)); e.tls == nil && owner != UnknownUser && !mayRunApps(owner) {
		return errors.New(NotAuthenticated)
	}

	if _, err = conn.Write(append(head, body...)); err == nil {
		err = readRefresh(conn, text, store)
	}
	if err != nil {
		return contextCause(ctx, err)
	}
	return nil
}

func readRefresh(conn io.Reader, text io.Writer, store func(RefreshOutput, io.Reader) error) error {
	limited := &io.LimitedReader{R: conn, N: maxHead}
	res, err := http.ReadResponse(bufio.NewReader(limited), nil) //nolint:bodyclose // Closing it would read it to the end.
	if err != nil {
		return fmt.Errorf("%w: %w", errReadResponse, err)
	}
	if res.StatusCode != http.StatusOK || mediaType(res.Header) != RefreshType {
		return fmt.Errorf("the engine cannot run scripts (status %d); after an upgrade, restart usher-apps", res.StatusCode)
	}

	limited.N = math.MaxInt64 // The lines are not kept, and the archive has its own limit.
	lines := bufio.NewReaderSize(res.Body, 4*MaxProgressLine)
	for {
		raw, err := lines.ReadSlice('\n')
		if err != nil {
			return fmt.Errorf("the engine stopped during the run: %w", err)
		}
		var line RefreshLine
		if err := json.Unmarshal(raw, &line); err != nil {
			return fmt.Errorf("%w: %w", errReadResponse, err)
		}

		switch {
		case line.Error != "":
			return &RefreshError{SingleLine(line.Error), line.Permanent}
		case line.Output != nil:
			const overhead = 64 << 20 // for the archive's headers
			return store(*line.Output, http.MaxBytesReader(nil, io.NopCloser(lines), MaxOutputBytes+overhead))
		}
		_, _ = io.WriteString(text, line.Text+"\n") // A failing writer does not stop the script.
	}
}

// SecretsTag returns a value that changes with the secrets and the own hosts of apps, and reveals nothing about them.
func SecretsTag(v fsm.View) string {
	h := sha256.New()
	for _, s := range v.Secrets(fsm.AppSecrets) {
		fmt.Fprintln(h, s.Name, s.Modified)
	}
	for _, a := range v.Applications() {
		if hosts := a.DocumentHosts(); hosts != nil {
			fmt.Fprintln(h, a.Engines, hosts)
		}
	}
	return fmt.Sprintf("%.8x", h.Sum(nil))
}
