// Package trial provides the flags and output directories that all laboratory runs share.
package trial

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/ushercluster/usher/scripts/kit/report"
)

// Run holds the common options of a laboratory run.
type Run struct {
	*report.Run
	Dir  string // directory for logs and results
	Seed uint64
	Keep bool // keep the logs even if the run passes
}

// Parse parses the command line and starts a Run. own registers additional flags.
func Parse(ctx context.Context, name string, args []string, out, progress io.Writer, own func(*flag.FlagSet)) (Run, error) {
	var r Run
	var err error
	r.Run, err = report.Parse(ctx, name, args, out, progress, func(f *flag.FlagSet) {
		f.StringVar(&r.Dir, "out", "out/lab", "directory for logs and results")
		f.Uint64Var(&r.Seed, "seed", 0, "random seed (default: based on the time, or 1)")
		f.BoolVar(&r.Keep, "keep", false, "also keep the logs of runs that pass")
		own(f)
	})
	return r, err
}

// Place creates an empty directory for one cluster's logs and history.
func (r Run) Place(cluster string) (string, error) {
	dir, err := filepath.Abs(filepath.Join(r.Dir, filepath.Base(r.Name), cluster))
	if err == nil {
		err = errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o755))
	}
	if err != nil {
		return "", fmt.Errorf("make the directory for what is kept: %w", err)
	}
	return dir, nil
}
