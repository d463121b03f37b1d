package console

import (
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// logPage shows the end of a node's log. It does not update live, because each read creates an audit entry.
type logPage struct {
	*request
	Log  api.NodeLog
	Cut  bool   // whether the node has more matching lines
	More string // URL that shows more lines
}

func nodeLog(v *request) (*pageModel, error) {
	name := v.r.PathValue("node")
	l, err := v.api.NodeLog(v.ctx(), name, api.LogFilter{Level: v.Query("level"), Search: v.Query("search"), Since: v.Query("since"), Lines: v.rowsWanted() + 1})
	if err != nil {
		return nil, err
	}
	slices.Reverse(l.Lines)
	p := &logPage{request: v, Log: l}
	if len(l.Lines) > v.rowsWanted() {
		p.Log.Lines, p.Cut, p.More = l.Lines[:v.rowsWanted()], true, v.moreRows()
	}
	return &pageModel{
		Title: v.T("Log of %s", name), Lead: v.T("Newest entries first, with secrets redacted. Each view is recorded in the audit log."), Up: &link{name, at("nodes", name)},
		Static: true, Parts: []string{"log"}, Data: p,
	}, nil
}

// Levels returns the choices for the log level filter.
func (p *logPage) Levels() []option {
	return []option{{"", p.T("all levels")}, {"info", p.T("info and above")}, {"warn", p.T("warnings and errors")}, {"error", p.T("errors")}}
}

// LineBadge returns the badge for a log line's level. Warnings and errors are highlighted.
func (p *logPage) LineBadge(l api.LogLine) badge {
	switch l.Level {
	case "error", "fatal", "panic":
		return badge{"bad", "bad", l.Level}
	case "warn":
		return badge{"warn", "warn", l.Level}
	}
	return badge{"", "off", l.Level}
}

// Facts formats the fields of a log line as key=value pairs.
func (p *logPage) Facts(l api.LogLine) string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(l.Fields)) {
		out = append(out, name+"="+l.Fields[name])
	}
	return strings.Join(out, " ")
}
