package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// configure builds the node configuration from the flags, the environment, the file and the defaults. path is the file that was
// read. An invalid configuration is returned along with the error, so that --print-config can show it.
func configure(p *command.Program, c *cli.Context) (cfg config.Config, origins config.Origins, path string, err error) {
	path, named := p.ConfigFile(c)
	file := config.Layer{}
	if path != "" {
		if file, err = config.ReadFile(path); err != nil && !named && errors.Is(err, fs.ErrPermission) {
			return cfg, nil, path, command.NewFailure(command.ExitDenied, err,
				"run the command with "+hint.Local().Privileged+"; or, to use a node that you own, specify its directory with --data-dir")
		} else if err != nil {
			return cfg, nil, path, configFileError(err)
		}
	}
	cfg, origins, err = command.MergeConfig(config.Flags(command.GivenFlags(c)), config.Environment(p.Env), file, config.Defaults(p.Facts))
	return cfg, origins, path, cmp.Or(p.CheckHome(origins), err)
}

// NodeConfig loads the configuration for commands that work on the local node while its agent is stopped. If it reads a file that
// the user did not specify, it prints that file's path.
func NodeConfig(p *command.Program, c *cli.Context) (config.Config, error) {
	cfg, _, path, err := configure(p, c)
	if _, named := p.ConfigFile(c); err == nil && path != "" && !named {
		fmt.Fprintf(p.Stderr, "configuration: %s\n", path)
	}
	return cfg, err
}

func configFileError(err error) error {
	if _, ok := errors.AsType[config.Problems](err); ok {
		return err
	}
	return command.Permanent("specify a readable file with --config, or omit the flag", "%w", err)
}

func validateCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "validate", Usage: "check a configuration file, or a CSV document of the built-in engine", ArgsUsage: "FILE",
		Description: "Checks a configuration file together with the defaults, ignoring flags and the environment, and prints all " +
			"problems. For a CSV document, it shows the encoding, separator and columns that the engine detects.",
		Action: p.PlainAction(validateRun),
	}
}

// validateResult is what validate prints as JSON when nothing is wrong.
type validateResult struct {
	File  string `json:"file"`
	Valid bool   `json:"valid"`

	// The remaining fields are set only for a CSV document.
	Rows      *int          `json:"rows,omitempty"`
	Document  string        `json:"document,omitempty"` // the key under which the engine serves it
	Encoding  string        `json:"encoding,omitempty"`
	Separator string        `json:"separator,omitempty"`
	Columns   []validColumn `json:"columns,omitempty"`
}

type validColumn struct {
	Name string `json:"name"`
	Type string `json:"type"` // number or text
	Note string `json:"note,omitempty"`
}

func validateRun(p *command.Program, c *cli.Context) error {
	if err := command.Exactly(1).Check(c); err != nil {
		return err
	}
	path := c.Args().First()
	answer := validateResult{File: path, Valid: true}
	what := "configuration"
	if strings.EqualFold(filepath.Ext(path), ".csv") {
		ctx, cancel := p.UntilSignal(c.Context)
		defer cancel()
		if err := checkDocument(ctx, path, &answer); err != nil {
			return err
		}
		what = fmt.Sprintf("document with %d rows", *answer.Rows)
	} else if err := checkConfig(p, path); err != nil {
		if other := otherFile(path); other != nil {
			return other
		}
		if unread, ok := errors.AsType[*fs.PathError](err); ok {
			return command.Permanent("specify a readable file", "%w", unread)
		}
		return err
	}
	return p.Emit(c, answer, func(o *output.Printer) {
		o.Line("%s: valid %s", path, what)
		if answer.Rows != nil {
			printDocumentForm(o, answer)
		}
	})
}

// printDocumentForm prints how a CSV document was parsed, because even a valid file may be parsed differently than its author intended.
func printDocumentForm(o *output.Printer, a validateResult) {
	o.Facts("document", a.Document, "encoding", a.Encoding, "separator", strings.ReplaceAll(a.Separator, "\t", "tab"))
	o.Line("")
	var rows [][]string
	for _, c := range a.Columns {
		rows = append(rows, []string{c.Name, c.Type, c.Note})
	}
	o.Table([]string{"COLUMN", "TYPE", "NOTE"}, rows)
}

func checkConfig(p *command.Program, path string) error {
	file, err := config.ReadFile(path)
	if err != nil {
		return configFileError(err)
	}
	cfg, _, err := command.MergeConfig(file, config.Defaults(p.Facts))
	if err != nil {
		return err
	}
	return checkCertificates(cfg)
}

// maxDocument is the built-in engine's default size limit for a document, in bytes.
const maxDocument = 256 << 20

// checkDocument parses a CSV document as the built-in engine would, and records the detected format in a.
func checkDocument(ctx context.Context, path string, a *validateResult) error {
	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("read document: %w", err)
	}
	defer f.Close()
	t, err := builtin.LoadFile(ctx, f, maxDocument)
	var bad *builtin.CSVError
	switch {
	case errors.As(err, &bad):
		return command.Failed("correct the file; until then the engine keeps its current data", "%s: %w", path, err)
	case err != nil:
		return fmt.Errorf("%s: %w", path, err)
	}
	if a.Document, err = builtin.DocumentKey(filepath.Base(path)); err != nil {
		return command.Failed("rename the file", "%s: the engine cannot serve a file with this name: %w", path, err)
	}
	a.Rows, a.Encoding, a.Separator = &t.Rows, string(t.Encoding), string(t.Separator)
	for i := range t.Columns {
		c := &t.Columns[i]
		a.Columns = append(a.Columns, validColumn{c.Name, c.Kind(), c.Note})
	}
	return nil
}

// fileConfig returns the configuration that the local agent would use, and the file that it came from. Unlike configure, it falls
// back to the installed file even if the user specified a data directory. An invalid configuration is returned along with the
// error.
func fileConfig(p *command.Program, c *cli.Context) (path string, cfg config.Config, err error) {
	file := config.Layer{}
	if path, _ = p.ConfigFile(c); path == "" {
		path = p.InstalledConfig()
	}
	if path != "" {
		if file, err = config.ReadFile(path); err != nil {
			return path, p.LocalConfig(c), configFileError(err)
		}
	}
	cfg, origins, err := command.MergeConfig(config.Flags(command.GivenFlags(c)), config.Environment(p.Env), file, config.Defaults(p.Facts))
	if untrusted := p.CheckHome(origins); untrusted != nil {
		err = configFileError(untrusted)
	}
	return path, cfg, err
}

// isConfigFault reports whether a configuration is invalid or its file cannot be read.
func isConfigFault(err error) bool {
	var problems config.Problems
	var f *command.Failure
	return errors.As(err, &problems) || errors.As(err, &f) && f.Code == command.ExitPermanent
}

// checkCertificates validates the configured TLS certificates and keys. It skips files that it cannot read, because the
// configuration may be meant for another machine.
func checkCertificates(cfg config.Config) error {
	for _, f := range append(certs.Pairs(cfg.Door.TLSCerts, cfg.Door.TLSKeys), certs.Files{Cert: cfg.API.TLSCert, Key: cfg.API.TLSKey}) {
		cert, errCert := readLimited(f.Cert)
		key, errKey := readLimited(f.Key)
		// Skip files that cannot be read on this machine. An unset key file is no reason to skip, because the certificate file then holds
		// the key.
		if errCert != nil || errKey != nil && f.Key != "" {
			continue
		}
		if _, err := keypair.Parse(cert, key); err != nil {
			return command.Permanent("correct the files, then check again",
				"certificate %s with key %s: %w", f.Cert, cmp.Or(f.Key, "(none)"), err)
		}
	}
	return nil
}

// readLimited reads up to 1 MiB of a regular file, which is enough for any certificate.
func readLimited(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil, fs.ErrInvalid
	}
	return io.ReadAll(io.LimitReader(f, 1<<20))
}

// otherFile detects that usher validate was given a file meant for another command, and returns an error that names that command.
// It returns nil if it does not recognize the file.
func otherFile(path string) error {
	if filepath.Base(path) == "usher-app.yaml" {
		return command.Failed("usher app deploy checks such a file", "%s is not a node configuration: it contains an app's settings", path)
	}
	file, err := durable.ReadStart(path, command.MaxTaskFile)
	if err != nil {
		return nil
	}
	what, next := "", ""
	switch fileKind(file) {
	case "tasks":
		what, next = "tasks", "usher task import "+output.ShellQuote(path)+" --dry-run"
	case "settings":
		what, next = "cluster settings", "usher setting import "+output.ShellQuote(path)
	case "license":
		what, next = "a license", "usher license check "+output.ShellQuote(path)
	case "xml":
		what, next = "XML, perhaps from a QlikView web server", "usher import qlikview --config "+output.ShellQuote(path)+" --dry-run"
	default:
		return nil
	}
	return command.Failed(next+" checks such a file, and needs a running cluster", "%s is not a node configuration: it contains %s",
		path, what)
}

// fileKind classifies a file. It returns "xml", the first key of a YAML file, "license", or "" if the format is unknown.
func fileKind(file []byte) string {
	text, err := charset.Decode(file)
	if err != nil {
		return ""
	}
	if strings.HasPrefix(strings.TrimSpace(text), "<") {
		return "xml"
	}
	if root, err := yamlfile.ReadExport(file); err == nil && root != nil {
		if keys, err := yamlfile.Pairs(root); err == nil && len(keys) > 0 {
			return keys[0].Key
		}
	}
	for line := range strings.Lines(text) {
		// A license has lines of the form TAG;VALUE. A colon would indicate YAML.
		if tag, _, ok := strings.Cut(line, ";"); ok && tag == strings.ToUpper(tag) && !strings.Contains(tag, ":") {
			return "license"
		}
	}
	return ""
}
