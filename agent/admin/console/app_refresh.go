package console

import (
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// withRefreshes adds a table about the scripts of some apps, if any has one. Each row leads to the script's task.
func (v *request) withRefreshes(tables []table, all ...api.App) []table {
	t := table{Title: v.T("Scheduled refresh"), Of: v.T("App"), Head: []string{v.T("Serves data of"), v.T("Last run"), v.T("Next run")}}
	for _, a := range all {
		if r := a.Refresh; r != nil {
			cells := []cell{v.servedData(r), v.lastRefresh(r), v.nextRefresh(r)}
			t.Rows = append(t.Rows, row{Key: r.Task, Name: a.Name, Href: at("tasks", r.Task), Cells: cells})
		}
	}
	if len(t.Rows) == 0 {
		return tables
	}
	return append(tables, t)
}

func (v *request) whenOrNone(t time.Time) string {
	if t.IsZero() {
		return v.T("none")
	}
	return v.When(t)
}

func (v *request) servedData(r *api.AppRefresh) cell {
	if r.Warning != "" {
		return cell{Badge: badge{"warn", "wait", v.whenOrNone(r.Served)}, More: r.Warning}
	}
	return cell{Text: v.whenOrNone(r.Served)}
}

func (v *request) lastRefresh(r *api.AppRefresh) cell {
	switch {
	case r.Waiting:
		return cell{Badge: badge{"warn", "wait", v.T("waiting")}}
	case r.Running:
		return cell{Badge: badge{"on", "on", v.T("running")}}
	case r.Last == nil:
		return cell{Text: v.T("none")}
	case r.Last.State == "succeeded":
		return cell{Badge: badge{"on", "on", v.T("succeeded")}, More: v.When(r.Last.Ended)}
	}
	return cell{Badge: badge{"bad", "bad", v.word(r.Last.State)}, More: v.When(r.Last.Ended) + ": " + r.Last.Error}
}

func (v *request) nextRefresh(r *api.AppRefresh) cell {
	if r.Paused {
		return cell{Text: v.T("paused")}
	}
	return cell{Text: v.whenOrNone(r.Next)}
}
