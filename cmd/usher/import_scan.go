package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/qlikview"
)

// scriptExtensions returns the extensions of the files that are scanned for share paths: load scripts, reload logs and configuration files.
func scriptExtensions() []string {
	return []string{".qvs", ".txt", ".log", ".ini", ".xml", ".config", ".bat", ".cmd", ".ps1", ".vbs"}
}

// scanShares finds share paths in the named files, and in the scripts under the named directories.
func (c *call) scanShares(names []string) ([]qlikview.Share, error) {
	var out []qlikview.Share
	for _, name := range names {
		err := filepath.WalkDir(name, func(file string, d fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return unreadable(err)
			case c.ctx.Err() != nil:
				return c.ctx.Err()
			case file != name && (!d.Type().IsRegular() || !slices.Contains(scriptExtensions(), strings.ToLower(filepath.Ext(file)))):
				return nil
			case d.IsDir():
				return nil
			}
			found, err := sharesOf(file)
			if err != nil {
				fmt.Fprintf(c.stderr, "not searched: %s\n", printable(err.Error()))
			}
			out = append(out, found...)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

// sharesOf returns the distinct share paths that a file mentions.
func sharesOf(name string) ([]qlikview.Share, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	encoding, err := charset.Detect(f)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	var out []qlikview.Share
	seen := map[string]bool{}
	lines := bufio.NewReader(encoding.Reader(f))
	for n := 1; ; {
		line, more, err := lines.ReadLine()
		if errors.Is(err, io.EOF) {
			return out, nil
		} else if err != nil {
			return out, fmt.Errorf("read %s: %w", name, err)
		}
		for _, path := range qlikview.SharesIn(string(line)) {
			if key := strings.ToLower(path); !seen[key] {
				seen[key] = true
				out = append(out, qlikview.Share{File: name, Line: n, Path: path})
			}
		}
		if !more {
			n++
		}
	}
}

// adviseShares fills in the library path that should replace each share path.
func (c *call) adviseShares(all []qlikview.Share) error {
	if len(all) == 0 {
		return nil
	}
	l, err := listAll(c, c.api.Libraries)
	if err != nil && !isCode(err, api.CodeNotFound) { // older agents do not support libraries
		return err
	}
	var libraries []qlikview.Library
	for _, one := range l.Items {
		folder, same := folderOf(one)
		libraries = append(libraries, qlikview.Library{Name: one.Name, Folder: folder, Same: same})
	}
	for i := range all {
		all[i].Instead = qlikview.InsteadOf(all[i].Path, libraries)
	}
	return nil
}

func (o *printer) shares(all []qlikview.Share) {
	if len(all) == 0 {
		return
	}
	o.line("\nreferences to file shares:")
	var rows [][]string
	for _, s := range all[:min(len(all), maxListed)] {
		rows = append(rows, []string{s.File, strconv.Itoa(s.Line), s.Path, s.Instead})
	}
	o.table([]string{"FILE", "LINE", "NAMES", "WRITE INSTEAD"}, rows)
	if more := len(all) - maxListed; more > 0 {
		o.line("and %d more; --output json lists them all", more)
	}
}
