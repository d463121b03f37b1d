package main

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

func (c *call) nodeLog() error {
	f := api.LogFilter{Level: c.cli.String("level"), Search: c.cli.String("search"), Since: c.cli.String("since"), Lines: c.cli.Int("lines")}
	l, err := callAPI(c, func(ctx context.Context) (api.NodeLog, error) { return c.api.NodeLog(ctx, c.arg(0), f) })
	if err != nil {
		return err
	}
	return c.printResult(l, func(o *printer) {
		for _, line := range l.Lines {
			text := []string{formatTime(line.At), strings.ToUpper(line.Level), line.Message}
			for _, key := range slices.Sorted(maps.Keys(line.Fields)) {
				text = append(text, key+"="+shellQuote(line.Fields[key]))
			}
			o.line("%s", strings.Join(text, " "))
		}
	})
}

func (c *call) nodeDoctor() error {
	ctx, cancel := context.WithTimeout(c.ctx, doctorTimeout+responseTimeout)
	defer cancel()
	d, err := c.api.DoctorOf(ctx, c.arg(0))
	if err != nil {
		return err
	}
	if err := c.printResult(d, func(o *printer) { o.doctor(d.Checks) }); err != nil {
		return err
	}
	if n := api.Tally(d.Checks)[api.VerdictFailed]; n > 0 {
		return failed("follow the next steps above", "%s failed", plural(n, "check"))
	}
	return nil
}
