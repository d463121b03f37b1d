package main

import (
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

func (c *call) settingList() error {
	l, err := listAll(c, c.api.Settings)
	if err != nil {
		return err
	}
	prefix, changed := c.arg(0), c.cli.Bool("changed")
	l.Items = slices.DeleteFunc(l.Items, func(s api.Setting) bool { return !strings.HasPrefix(s.Key, prefix) })
	if prefix != "" && len(l.Items) == 0 {
		return failed("usher setting list shows all keys", "no setting begins with %q", prefix)
	}
	l.Items = slices.DeleteFunc(l.Items, func(s api.Setting) bool { return changed && s.Source == api.SourceDefault })
	long := prefix != "" || c.cli.Bool("long")
	return c.printState(l, l.Meta, func(o *printer) {
		head := []string{"KEY", "VALUE", "SOURCE", "ACCEPTS", "MEANING"}
		if !long {
			head = head[:3]
		}
		var rows [][]string
		for _, s := range l.Items {
			if s.Type == string(fsm.TypeSize) {
				s.Value = withSizeUnit(s.Value)
			}
			rows = append(rows, []string{s.Key, quoteEmpty(s.Value), s.Source, s.Accepts, s.Help}[:len(head)])
		}
		if o.width == 0 {
			o.width = readableWidth // a wrapped row keeps its key, value and source in the first line, for grep
		}
		o.table(head, rows)
		if !long && !changed {
			o.line("\nusher setting list PREFIX explains the settings that begin with PREFIX, and --long explains all.")
		}
	})
}

// withSizeUnit writes a number of bytes with the largest unit that divides it. Nothing is rounded, so that the result can be
// passed to usher setting set.
func withSizeUnit(value string) string {
	n, _ := strconv.ParseUint(value, 10, 63)
	for _, unit := range []string{"KiB", "MiB", "GiB", "TiB"} {
		if n == 0 || n%1024 != 0 {
			break
		}
		n /= 1024
		value = strconv.FormatUint(n, 10) + unit
	}
	return value
}
