package command

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/agent/door/branding"
)

// NotRegularFile returns the error for an output path that is a device, a pipe or a socket. These are never replaced: --force with
// /dev/null would otherwise remove it for the whole machine.
func NotRegularFile(path string) error {
	return Failed("specify a regular file", "%s is not a regular file and cannot be replaced, even with --force", path)
}

// CheckBinaryOutput returns an error if standard output is a terminal, which would garble a binary file.
func (p *Program) CheckBinaryOutput() error {
	if p.Terminal.Out {
		return Usage("redirect it to a file; in a container, also turn off the terminal, as with docker compose exec -T",
			"standard output is a terminal")
	}
	return nil
}

// WriteAtomically writes a temporary file that only this user can read, and renames it when it is
// complete and on disk.
func WriteAtomically(path string, write func(*os.File) error) error {
	// The temporary name is random, because the directory is the user's. It is shortened, because names are limited to 255 bytes.
	base := filepath.Base(path)
	temp := filepath.Join(filepath.Dir(path), "."+strings.ToValidUTF8(base[:min(len(base), 200)], "")+"-"+rand.Text()[:10])
	err := durable.Replace(path, temp, write)

	// Keep the temporary name out of the message.
	in, ok := errors.AsType[*fs.PathError](err)
	switch {
	case !ok || in.Path != temp:
		return err
	case in.Op == "open", in.Op == "remove":
		return Failed("create the directory, or choose another location", "write %s: %w", path, in.Err)
	}
	return fmt.Errorf("%s %s: %w", in.Op, path, in.Err)
}

// maxPictureFile is how many bytes of a logo file are read. It exceeds the size limit for logos, so that validation can report an
// oversized file.
const maxPictureFile = 1 << 20

// ReadLogo converts an image file to a value for site.logo. An empty path yields an empty value.
func (c *Call) ReadLogo(path string) (string, error) {
	in := c.StdinReader(c.Ctx)
	switch path {
	case "":
		return "", nil
	case "-":
	default:
		f, err := os.Open(path)
		if err != nil {
			return "", Failed("specify a PNG, JPEG or SVG file", "read a logo: %w", err)
		}
		defer f.Close()
		in = f
	}
	b, err := io.ReadAll(io.LimitReader(in, maxPictureFile))
	if err != nil {
		return "", fmt.Errorf("read %s: %w", path, err)
	}
	value, err := branding.ReadLogo(b)
	if err != nil {
		return "", Failed("use a PNG, JPEG or SVG image of at most 32 KiB", "%s: %w", path, err)
	}
	return value, nil
}

// MaxTaskFile is the size limit for a task file in bytes. It is enough for the maximum number of tasks, even with large HTTP
// requests.
const MaxTaskFile = 64 << 20

// ReadImport reads an exported file of at most limit bytes; - is standard input.
func (c *Call) ReadImport(path string, limit int64) ([]byte, error) {
	in := c.StdinReader(c.Ctx)
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, Failed("specify a file written by the export command", "read an export: %w", err)
		}
		defer f.Close()
		in = f
	}
	text, err := io.ReadAll(io.LimitReader(in, limit+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	if int64(len(text)) > limit {
		return nil, Failed("is it the right file?", "%s is larger than %d bytes", path, limit)
	}
	return text, nil
}

// ImportError returns the error for a file that cannot be parsed. If err has its own next step, that replaces next.
func ImportError(path, next string, err error) error {
	if fault, ok := errors.AsType[*yamlfile.Error](err); ok {
		next = fault.Next
	}
	return Failed(next, "%s: %w", path, err)
}
