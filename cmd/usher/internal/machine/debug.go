package machine

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/admin/doctor/examiner"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/scrub"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func (h *Host) debugCommand() *cli.Command {
	return &cli.Command{
		Name: "debug", Usage: "collect diagnostic data in one file",
		Description: "Writes a compressed archive with this node's version, configuration, usher doctor results, status, nodes, " +
			"engines, settings, tasks, recent audit entries, metrics, recent log lines, goroutines, and memory and CPU " +
			"profiles. If no agent is running, it collects what it can from the configuration, the data directory and the " +
			"journal. Data about the agent process is available only to an administrator on the node's own machine. Secrets, " +
			"sessions, users and tokens are removed; the names and addresses of nodes, documents and tasks are included. Only " +
			"you can read the file. Review it before you send it.",
		Flags: append([]cli.Flag{
			command.StringFlag("output-file", "FILE",
				"output file, - for standard output; by default usher-debug-NODE-TIME.tar.gz in this directory"),
			command.InRange(command.WithDefaultInt(command.IntFlag("seconds", "how many seconds to profile the CPU, 1 to 60"), 10), 1, 60),
			command.BoolFlag("force", "replace an existing file"),
		}, command.ConfigFlags("data-dir", "socket", "bind", "door", "advertise")...),
		Action: h.debug,
	}
}

// DebugResult is what debug prints as JSON.
type DebugResult struct {
	File    string        `json:"file"`
	Bytes   int64         `json:"bytes"`
	Parts   []debugPart   `json:"parts"`
	Missing []missingPart `json:"missing"`
	LeftOut []string      `json:"left_out"`
}

type debugPart struct {
	Name  string `json:"name"`
	Bytes int    `json:"bytes"`
	What  string `json:"what"`
}

type missingPart struct {
	Name string `json:"name"`
	Why  string `json:"why"`
}

// omittedData lists what is never in a bundle.
func omittedData() []string {
	return []string{
		"secrets: tokens, keys, passwords and the contents of secret files are replaced by (secret)",
		"sessions, their users and addresses, and the lines of the access log",
		"API tokens and join tokens; the audit log mentions those that were created or revoked recently",
		"the contents of documents and of the data directory",
		"the environment and the command line of the agent",
	}
}

func (h *Host) debug(c *cli.Context) error {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}
	path := c.String("output-file")
	if err := h.checkDebugOutput(c, path); err != nil { // fail now rather than after ten seconds of profiling
		return err
	}
	ctx, cancel := h.UntilSignal(c.Context)
	defer cancel()
	g := h.NewProgress()
	defer g.Done()
	b, err := h.collectDebug(ctx, c, g)
	if err != nil {
		return err
	}
	name := fmt.Sprintf("usher-debug-%s-%s", b.node, h.Now().UTC().Format("20060102-150405"))
	if path == "-" {
		return b.write(h.Stdout, name, h.Now())
	}
	path = cmp.Or(path, name+".tar.gz")
	g.Show("writing %s", path)
	size, err := writeBundle(h.Program, c, b, name, path)
	if err != nil {
		return err
	}
	g.Done()
	a := DebugResult{File: path, Bytes: size, Parts: b.contents(), Missing: b.missing, LeftOut: omittedData()}
	return h.Emit(c, a, func(o *output.Printer) { printDebug(o, a) })
}

// checkDebugOutput returns an error if the bundle cannot be written to path, which is empty for a new file in this directory.
func (h *Host) checkDebugOutput(c *cli.Context, path string) error {
	if path == "-" {
		return h.CheckBinaryOutput()
	}
	if err := checkOutputPath(c, path); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".usher-debug-")
	if in, ok := errors.AsType[*fs.PathError](err); ok { // keep the temporary name out of the message
		return command.Failed("create the directory, or choose another location with --output-file; - is standard output",
			"write bundle to %s: %w", filepath.Dir(path), in.Err)
	} else if err != nil {
		return fmt.Errorf("write bundle: %w", err)
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

// checkOutputPath returns an error if path is something that the bundle may not replace.
func checkOutputPath(c *cli.Context, path string) error {
	info, err := os.Lstat(path)
	if err == nil && info.IsDir() {
		return command.Failed("specify a file in that directory", "%s is a directory", path)
	}
	if err == nil && !info.Mode().IsRegular() && info.Mode()&fs.ModeSymlink == 0 {
		return command.NotRegularFile(path)
	}
	if err == nil && !c.Bool("force") {
		return command.Failed("choose another --output-file, or replace it with --force", "%s already exists", path)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("check output file: %w", err)
	}
	return nil
}

// writeBundle writes the bundle to a temporary file and renames it.
func writeBundle(p *command.Program, c *cli.Context, b *bundle, name, path string) (size int64, err error) {
	err = command.WriteAtomically(path, func(f *os.File) error {
		if err := b.write(f, name, p.Now()); err != nil {
			return fmt.Errorf("write bundle: %w", err)
		}
		info, err := f.Stat()
		if err != nil {
			return fmt.Errorf("write bundle: %w", err)
		}
		size = info.Size()
		return checkOutputPath(c, path) // check again, because another process may have created the file meanwhile
	})
	return size, err
}

func printDebug(o *output.Printer, a DebugResult) {
	o.Line("%s (%s)\n", a.File, output.Bytes(uint64(max(a.Bytes, 0)))) //nolint:gosec // not negative
	var rows [][]string
	for _, e := range a.Parts {
		rows = append(rows, []string{e.Name, output.Bytes(uint64(e.Bytes)), e.What}) //nolint:gosec // not negative
	}
	o.Table([]string{"IN IT", "SIZE", "WHAT"}, rows)
	if len(a.Missing) > 0 {
		o.Line("\nmissing:")
	}
	for _, m := range a.Missing {
		o.Line("  %s: %s", m.Name, m.Why)
	}
	o.Line("\nleft out:")
	for _, s := range a.LeftOut {
		o.Line("  %s", s)
	}
	o.Line("\nnext: review the file before you send it: tar -xOzf %s | less", output.ShellQuote(a.File))
}

// collectDebug collects the parts of a bundle one by one. A part that fails is listed as missing. Collection stops only on an
// interrupt, or if the agent denies access.
func (h *Host) collectDebug(ctx context.Context, c *cli.Context, g *command.Progress) (*bundle, error) {
	g.Show("checking the node")
	exam, err := h.runDoctor(ctx, c)
	if err != nil {
		return nil, err
	}
	s := &debugCollector{Host: h, cli: c, ctx: ctx, progress: g, exam: exam}
	b := s.newBundle()
	if exam.Node == nil {
		s.collectOffline(b)
	} else if err := s.collectFromAgent(b); err != nil {
		return nil, err
	}
	return b, ctx.Err()
}

// partTimeout returns the time limit for collecting one part, excluding profiling time.
func partTimeout(c *cli.Context) time.Duration { return c.Duration("timeout") }

// bundle holds the parts of a debug archive, with secrets already removed.
type bundle struct {
	node    string // name of the node that the bundle describes
	scrub   *scrub.Scrubber
	parts   []part
	missing []missingPart
}

type part struct {
	name, what string
	content    []byte
}

// add removes secrets from a part and adds it. A binary profile cannot be edited, so it is dropped if it contains a secret.
func (b *bundle) add(name, what string, content []byte) {
	if strings.HasSuffix(name, ".pprof") {
		if plain, err := Decompressed(content); err != nil || b.scrub.Found(plain) {
			b.addMissing(name, fmt.Errorf("it is not a profile, or it contains a secret"))
			return
		}
	} else {
		content = b.scrub.Bytes(content)
	}
	b.parts = append(b.parts, part{name, what, content})
}

func (b *bundle) addJSON(name, what string, v any) {
	text, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		b.addMissing(name, err)
		return
	}
	b.add(name, what, append(text, '\n'))
}

// addMissing notes a part that could not be collected.
func (b *bundle) addMissing(name string, err error) {
	b.missing = append(b.missing, missingPart{name, b.scrub.Text(err.Error())})
}

func (b *bundle) contents() []debugPart {
	out := make([]debugPart, 0, len(b.parts))
	for _, p := range b.parts {
		out = append(out, debugPart{p.name, len(p.content), p.what})
	}
	return out
}

// maxDecompressed limits the decompressed size of a profile, in bytes.
const maxDecompressed = 64 << 20

// Decompressed returns the content of a gzip-compressed profile, up to maxDecompressed bytes.
func Decompressed(content []byte) ([]byte, error) {
	z, err := gzip.NewReader(bytes.NewReader(content))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(z, maxDecompressed))
}

// write writes the bundle as a .tar.gz archive in which all files are under dir. The manifest comes first.
func (b *bundle) write(w io.Writer, dir string, at time.Time) error {
	z := gzip.NewWriter(w)
	t := tar.NewWriter(z)
	for _, p := range append([]part{{"MANIFEST.txt", "", b.manifest(at)}}, b.parts...) {
		h := &tar.Header{
			Typeflag: tar.TypeReg, Name: dir + "/" + p.name, Mode: 0o600, Size: int64(len(p.content)), ModTime: at, Format: tar.FormatPAX,
		}
		if err := t.WriteHeader(h); err != nil {
			return err
		}
		if _, err := t.Write(p.content); err != nil {
			return err
		}
	}
	if err := t.Close(); err != nil {
		return err
	}
	return z.Close()
}

func (b *bundle) manifest(at time.Time) []byte {
	var m bytes.Buffer
	fmt.Fprintf(&m, "Collected by usher debug on %s for node %s.\n\nContents:\n", at.UTC().Format(time.RFC3339), b.node)
	for _, p := range b.parts {
		fmt.Fprintf(&m, "  %-18s %s\n", p.name, p.what)
	}
	if len(b.missing) > 0 {
		m.WriteString("\nMissing:\n")
	}
	for _, p := range b.missing {
		fmt.Fprintf(&m, "  %-18s %s\n", p.Name, p.Why)
	}
	m.WriteString("\nLeft out:\n")
	for _, s := range omittedData() {
		m.WriteString("  " + s + "\n")
	}
	return m.Bytes()
}

// debugCollector fills a bundle.
type debugCollector struct {
	*Host
	cli      *cli.Context
	ctx      context.Context // canceled by an interrupt
	progress *command.Progress
	exam     DoctorResult
}

// newestRows is the number of audit entries, and of task runs, that a bundle includes.
const newestRows = 200

// newBundle creates a bundle that contains this binary's version and the doctor's results.
func (s *debugCollector) newBundle() *bundle {
	var secrets [][]byte
	if s.exam.config != nil {
		secrets = agent.SecretsOf(*s.exam.config)
	}
	if token, err := s.Token(s.ctx, s.cli, true); err == nil {
		secrets = append(secrets, []byte(token))
	}
	b := &bundle{node: "unknown", scrub: scrub.New(secrets...), missing: []missingPart{}}
	switch {
	case s.exam.Node != nil && s.exam.Node.Name != "":
		b.node = s.exam.Node.Name
	case s.exam.config != nil && s.exam.config.Node.Name != "":
		b.node = s.exam.config.Node.Name
	}
	b.addJSON("version.json", "the version of this command", s.Build)
	o := &output.Printer{}
	o.Checks(s.exam.Checks)
	b.add("doctor.txt", "the output of usher doctor", []byte(o.String()))
	b.addJSON("doctor.json", "the same as JSON", s.exam)
	return b
}

// addPart collects one part, within the time for one API call.
func (s *debugCollector) addPart(b *bundle, name, what string, get func(context.Context) ([]byte, error)) {
	s.addPartWithin(b, partTimeout(s.cli), name, what, get)
}

func (s *debugCollector) addPartWithin(b *bundle, limit time.Duration, name, what string, get func(context.Context) ([]byte, error)) {
	if s.ctx.Err() != nil {
		return
	}
	s.progress.Show("gathering %s", name)
	ctx, cancel := context.WithTimeout(s.ctx, limit)
	defer cancel()
	text, err := get(ctx)
	if err != nil {
		b.addMissing(name, err)
		return
	}
	b.add(name, what, text)
}

// asJSON wraps an API request so that it returns its response as indented JSON.
func asJSON[T any](get func(context.Context) (T, error)) func(context.Context) ([]byte, error) {
	return func(ctx context.Context) ([]byte, error) {
		v, err := get(ctx)
		if err != nil {
			return nil, err
		}
		return json.MarshalIndent(v, "", "  ")
	}
}

// allOf returns a function that fetches a whole collection as JSON.
func allOf[T any](list command.Lister[T]) func(context.Context) ([]byte, error) {
	return asJSON(func(ctx context.Context) (api.List[T], error) { return api.All(ctx, list) })
}

func newestOf[T any](list command.Lister[T]) func(context.Context) ([]byte, error) {
	return asJSON(func(ctx context.Context) (api.List[T], error) { return list(ctx, api.Page(newestRows, "")) })
}

// collectFromAgent adds the parts that come from the running agent. If the first request fails, for example because the caller is
// not authorized, it returns that error.
func (s *debugCollector) collectFromAgent(b *bundle) error {
	var fallback config.Config
	if s.exam.config != nil {
		fallback = *s.exam.config
	}
	client, err := s.ConnectTo(s.ctx, s.cli, fallback)
	if err != nil {
		return err
	}
	defer client.Close()
	page := func(name string) func(context.Context) ([]byte, error) {
		return func(ctx context.Context) ([]byte, error) { return client.Debug(ctx, name) }
	}
	ctx, cancel := context.WithTimeout(s.ctx, partTimeout(s.cli))
	defer cancel()
	text, err := client.Debug(ctx, api.DebugConfig)
	if err != nil {
		return err
	}
	b.add("config.yaml", "the effective configuration", text)
	s.addPart(b, "machine.json", "process, machine and files in the data directory", page(api.DebugMachine))
	s.state(b, client)
	s.addPart(b, "metrics.txt", "all metrics of this node", client.Metrics)
	s.addPart(b, "logs.jsonl", "the last lines of the agent's log", func(ctx context.Context) ([]byte, error) {
		text, err := client.Debug(ctx, api.DebugLogs)
		return withoutAccess(text), err
	})
	s.journal(b)
	s.addPart(b, "goroutines.txt", "stacks of all goroutines", page(api.DebugGoroutines))
	s.addPart(b, "heap.txt", "memory profile", page(api.DebugHeap))
	length := time.Duration(s.cli.Int("seconds")) * time.Second
	s.addPartWithin(b, length+partTimeout(s.cli), "cpu.pprof", fmt.Sprintf("CPU profile over %s: go tool pprof", length),
		func(ctx context.Context) ([]byte, error) {
			s.progress.Show("measuring the CPU for %s", length)
			return client.CPUProfile(ctx, length)
		})
	return nil
}

// state adds the cluster's replicated state to the bundle.
func (s *debugCollector) state(b *bundle, client *api.Client) {
	s.addPart(b, "status.json", "the cluster's status and this node's Raft state", asJSON(func(ctx context.Context) (api.Status, error) {
		return client.Status(ctx)
	}))
	s.addPart(b, "cluster.json", "the cluster's record", asJSON(func(ctx context.Context) (api.Cluster, error) {
		return client.Cluster(ctx, api.Stale())
	}))
	s.addPart(b, "nodes.json", "the nodes with their engines", allOf(client.Nodes))
	s.addPart(b, "settings.json", "the effective value of every setting", allOf(command.AllowStale(client.Settings)))
	s.addPart(b, "tasks.json", "the tasks", allOf(command.AllowStale(client.Tasks)))
	s.addPart(b, "occurrences.json",
		"the newest runs of tasks", newestOf(command.AllowStale(command.WithFilter(client.Occurrences, api.OccurrenceFilter{}))))
	s.addPart(b, "audit.json", "the newest changes", newestOf(command.AllowStale(command.WithFilter(client.Audit, api.AuditFilter{}))))
}

// collectOffline collects what is available without an agent.
func (s *debugCollector) collectOffline(b *bundle) {
	if s.exam.config == nil {
		b.addMissing("config.yaml", errNoConfig)
		s.journal(b)
		return
	}
	cfg := *s.exam.config
	var text bytes.Buffer
	if err := cfg.Print(&text, nil); err != nil {
		b.addMissing("config.yaml", err)
	} else {
		b.add("config.yaml", "the configuration", text.Bytes())
	}
	s.addPart(b, "machine.json", "the machine and files in the data directory", func(ctx context.Context) ([]byte, error) {
		return s.Examiner.Describe(ctx, cfg.DataDir)
	})
	s.addPart(b, "remembered.json", "the node's cached view of the cluster", asJSON(func(context.Context) (examiner.CachedCluster, error) {
		return examiner.Remembered(cfg)
	}))
	s.journal(b)
}

var errNoConfig = fmt.Errorf("the configuration is not valid: see doctor.txt")

// journal adds the service's systemd journal, which goes back further than the log that the agent keeps in memory.
func (s *debugCollector) journal(b *bundle) {
	// The journal is this machine's, so it does not belong in the bundle of an agent that may be elsewhere.
	if a := s.Address(s.cli); a != "" && !command.IsSocket(a) {
		return
	}
	ctx, cancel := context.WithTimeout(s.ctx, partTimeout(s.cli))
	defer cancel()
	text, err := s.Examiner.Journal(ctx)
	switch {
	case err != nil:
		b.addMissing("journal.txt", err)
	case len(bytes.TrimSpace(text)) > 0:
		b.add("journal.txt", "the last lines of the service's journal", withoutAccess(text))
	}
}

// withoutAccess removes log lines about users' requests.
func withoutAccess(text []byte) []byte {
	var out []byte
	for line := range bytes.Lines(text) {
		if !bytes.Contains(line, []byte(`"component":"access"`)) && !bytes.Contains(line, []byte("component=access")) {
			out = append(out, line...)
		}
	}
	return out
}
