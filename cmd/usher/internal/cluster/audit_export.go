package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// auditWait is how long one long-polling request waits for new audit entries.
const auditWait = 55 * time.Second

// sink is the destination of an audit export.
type sink interface {
	put(a api.Audit, line []byte) error // line ends with a line feed
	sync() error                        // called after each batch of entries
	Close() error
}

// sinkError marks an error that came from the sink rather than the agent. Such errors are not retried.
type sinkError struct{ error }

func (e sinkError) Unwrap() error { return e.error }

func auditExport(c *command.Call) error {
	to, after := c.CLI.String("to"), c.CLI.Uint64("after")
	if c.CLI.Bool("syslog") && to != "-" {
		return command.Usage("omit one of them", "--syslog and --to cannot both be given")
	}
	var out sink = &stdoutSink{c.Stdout}
	var err error
	switch {
	case c.CLI.Bool("syslog"):
		out, err = dialSyslog(syslogSockets(), c.Facts.Hostname)
	case to != "-":
		var last uint64
		if out, last, err = openExportFile(to); !c.CLI.IsSet("after") {
			after = last
		}
	}
	if err != nil {
		return err
	}
	last, err := exportTo(c, out, after)
	if err = errors.Join(err, out.Close()); c.Ctx.Err() != nil && errors.Is(err, context.Canceled) {
		fmt.Fprintf(c.Stderr, "interrupted; to continue: --after %d\n", last)
		return nil
	}
	return err
}

// exportTo writes the audit entries after a revision to out. With --follow it keeps going until it is interrupted. It returns the
// revision after which the next export should resume.
func exportTo(c *command.Call, out sink, after uint64) (uint64, error) {
	f, follow := auditFilter(c), c.CLI.Bool("follow")
	var opts []api.Option
	for lastError := ""; ; {
		end, err := c.API.ExportAudit(c.Ctx, f, after, func(a api.Audit) error {
			err := putAudit(out, a)
			if err == nil {
				after = a.Revision
			}
			return err
		}, opts...)
		if broken := out.sync(); broken != nil {
			return after, broken
		}
		if err == nil {
			after, f.Since, lastError = end, "", "" // future entries need no time filter
		}
		// With --follow, the export outlasts restarts and elections.
		if !follow || err != nil && !isTemporary(err) {
			return after, err
		}
		opts = []api.Option{api.WaitIndex(after, auditWait)}
		if err == nil {
			continue
		}
		if err.Error() != lastError {
			lastError = err.Error()
			fmt.Fprintf(c.Stderr, "%s; trying again\n", output.Printable(lastError))
		}
		select {
		case <-time.After(c.Poll):
		case <-c.Ctx.Done():
			return after, c.Ctx.Err()
		}
	}
}

// putAudit writes one entry to out. Any error is a sinkError.
func putAudit(out sink, a api.Audit) error {
	line, err := auditLine(a)
	if err == nil {
		err = out.put(a, line)
	}
	if err != nil {
		return sinkError{err}
	}
	return nil
}

// isTemporary reports whether a retry may succeed once the agent or its cluster has recovered.
func isTemporary(err error) bool {
	var broken sinkError
	var p *api.Problem
	switch {
	case errors.As(err, &broken), errors.Is(err, context.Canceled):
		return false
	case errors.As(err, &p):
		return p.Status >= 500 || p.Status == 429
	}
	return errors.Is(err, api.ErrUnreachable) || errors.Is(err, context.DeadlineExceeded)
}

func auditLine(a api.Audit) ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	err := enc.Encode(a)
	return b.Bytes(), err
}

// stdoutSink writes entries to standard output.
type stdoutSink struct{ w io.Writer }

func (s *stdoutSink) put(_ api.Audit, line []byte) error {
	_, err := s.w.Write(line)
	return err
}
func (*stdoutSink) sync() error  { return nil }
func (*stdoutSink) Close() error { return nil }

// fileSink appends each row with one write, so that readers see whole lines.
type fileSink struct {
	*os.File
	regular bool // the file is a regular file, and not a pipe or a device
}

func (f fileSink) put(_ api.Audit, line []byte) error {
	_, err := f.Write(line)
	return err
}

func (f fileSink) sync() error {
	if !f.regular {
		return nil
	}
	return f.Sync()
}

// openExportFile opens a file to append to, and returns the revision of its last row. It removes a
// row that a crash has cut off.
func openExportFile(path string) (sink, uint64, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o600)
	if err != nil {
		return nil, 0, fmt.Errorf("export: %w", err)
	}
	st, err := f.Stat()
	if err != nil || !st.Mode().IsRegular() { // a pipe cannot be read back to find the last entry
		return fileSink{f, false}, 0, err
	}
	last, end, err := lastExported(f, st.Size())
	if err == nil && end < st.Size() {
		err = f.Truncate(end)
	}
	if err != nil {
		f.Close()
		return nil, 0, command.Failed("specify a new file, or one written by usher audit export", "export to %s: %w", path, err)
	}
	return fileSink{f, true}, last, nil
}

// maxAuditLine is a generous upper bound, in bytes, for one exported entry.
const maxAuditLine = 1 << 20

var errNotAnExport = errors.New("the file is not an audit log export")

// lastExported returns the revision of the last complete entry in an export file, and the offset at which that entry ends.
func lastExported(f io.ReaderAt, size int64) (last uint64, end int64, err error) {
	tail := make([]byte, min(size, maxAuditLine))
	if _, err := f.ReadAt(tail, size-int64(len(tail))); err != nil && !errors.Is(err, io.EOF) {
		return 0, 0, err
	}
	whole := bytes.LastIndexByte(tail, '\n') + 1
	start := []byte(`{"revision":`)
	if torn := tail[whole:]; !bytes.HasPrefix(torn, start[:min(len(start), len(torn))]) {
		return 0, 0, errNotAnExport
	}
	end = size - int64(len(tail)-whole)
	if whole == 0 && end == 0 {
		return 0, 0, nil
	}
	var row api.Audit
	line := tail[bytes.LastIndexByte(tail[:max(0, whole-1)], '\n')+1 : whole]
	if json.Unmarshal(line, &row) != nil || row.Revision == 0 {
		return 0, 0, errNotAnExport
	}
	return row.Revision, end, nil
}

// Parts of a syslog message's priority (RFC 5424, 6.2.1).
const (
	syslogAuth    = 10 << 3 // the facility authpriv
	syslogWarning = 4
	syslogInfo    = 6
)

// syslogSockets returns the usual paths of the syslog socket. None of them exists on Windows.
func syslogSockets() []string { return []string{"/dev/log", "/var/run/syslog", "/var/run/log"} }

// syslogSink sends rows to the system log, one datagram each.
type syslogSink struct {
	conn    net.Conn
	sockets []string
	host    string
}

func dialSyslog(sockets []string, host string) (sink, error) {
	s := &syslogSink{sockets: sockets, host: host}
	return s, s.dial()
}

func (s *syslogSink) dial() error {
	for _, path := range s.sockets {
		if conn, err := net.Dial("unixgram", path); err == nil {
			s.conn = conn
			return nil
		}
	}
	return command.Failed("export to a file with --to, and let your log collector read it",
		"no syslog socket was found at %s", strings.Join(s.sockets, ", "))
}

// put sends one entry. If the write fails it reconnects once, because the syslog daemon may have restarted.
func (s *syslogSink) put(a api.Audit, line []byte) error {
	message := syslogMessage(a, s.host, line)
	if _, err := s.conn.Write(message); err == nil {
		return nil
	}
	s.conn.Close()
	if err := s.dial(); err != nil {
		return err
	}
	_, err := s.conn.Write(message)
	return err
}

func (*syslogSink) sync() error { return nil }

func (s *syslogSink) Close() error { return s.conn.Close() }

// syslogMessage formats an audit entry as an RFC 5424 message, with the entry's timestamp and its JSON line as the text.
func syslogMessage(a api.Audit, host string, line []byte) []byte {
	severity := syslogInfo
	if a.Result == api.AuditRefused {
		severity = syslogWarning
	}
	// RFC 5424 allows only printable ASCII without spaces in a host name, and "-" for an unknown one.
	if host == "" || strings.ContainsFunc(host, func(r rune) bool { return r <= ' ' || r > '~' }) {
		host = "-"
	}
	return fmt.Appendf(nil, "<%d>1 %s %s usher %d audit - %s", syslogAuth|severity, a.At.UTC().Format("2006-01-02T15:04:05.000000Z"),
		host, os.Getpid(), line[:len(line)-1])
}
