package admin

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// localWarnings lists the codes of warnings that only one node can see. The leader cannot tell when they are resolved.
var localWarnings = []string{api.WarnNotice, api.WarnStatesDiffer, api.WarnTokenEnds}

func silenceWarning(c *call, in api.SilenceWarning) (api.Warning, error) {
	cmd := &fsm.SilenceWarning{Warning: in.ID, Reason: in.Reason, End: in.End}
	v, err := c.read()
	if err != nil {
		return api.Warning{}, err
	}
	w, ok := c.warningIn(v, in.ID)
	switch {
	case in.End && v.Silence(in.ID, fsm.StampOf(c.now())) != nil: // A silence can be ended after its warning has disappeared.
	case !ok:
		return api.Warning{}, noWarning(in.ID)
	case in.For < 0:
		return api.Warning{}, invalid("the duration of a silence must not be negative", "")
	case in.For > 0:
		cmd.Until = fsm.StampOf(c.now().Add(in.For.D()))
	case !in.End && slices.Contains(localWarnings, w.Code):
		return api.Warning{}, invalid("only one node sees this warning, so the cluster cannot tell when it is resolved: "+w.Text, "specify how long to silence it, such as 24h")
	}
	if _, err := c.propose(cmd); err != nil {
		return api.Warning{}, err
	}
	if after, ok := c.warningIn(c.view, in.ID); ok {
		return after, nil
	}
	return api.Warning{ID: in.ID}, nil // The warning has disappeared in the meantime.
}

// testAlarmDuration is the default duration of a test alarm. It is long enough for Prometheus to scrape the node and for the alert to be
// delivered.
const testAlarmDuration = 10 * time.Minute

func testAlarm(c *call, in api.TestAlarm) (api.AlarmTest, error) {
	cmd := &fsm.TestAlarm{}
	if !in.End {
		if in.For < 0 {
			return api.AlarmTest{}, invalid("the duration of a test must not be negative", "")
		}
		cmd.Until = fsm.StampOf(c.now().Add(cmp.Or(in.For.D(), testAlarmDuration)))
	}
	if _, err := c.propose(cmd); err != nil {
		return api.AlarmTest{}, err
	}
	return api.AlarmTest{Node: refOf(c.view, c.self()), Until: cmd.Until.Time(), MetricsRead: c.s.metricsRead.Load()}, nil
}

// Timing of EndSilences.
const (
	silencesEvery = 10 * time.Second
	silenceGrace  = time.Minute // allows for warnings that flap
)

// EndSilences removes open-ended silences once their warnings have been absent for a minute, so that the warnings are shown if they
// recur. It runs on the leader until ctx ends.
func (s *Server) EndSilences(ctx context.Context, propose func(context.Context, fsm.Command) (fsm.Result, error)) error {
	gone := map[string]time.Time{} // when each silenced warning disappeared
	t := time.NewTicker(silencesEvery)
	defer t.Stop()
	for {
		select {
		case <-t.C:
		case <-ctx.Done():
			return nil
		}
		for _, cmd := range s.silencesOver(gone) {
			if _, err := propose(ctx, cmd); err != nil && ctx.Err() == nil {
				s.log.Warn().Err(err).Msg("cannot end the silence of a resolved warning; will retry")
			}
		}
	}
}

// silencesOver updates gone and returns the commands that end the silences of resolved warnings.
func (s *Server) silencesOver(gone map[string]time.Time) []fsm.Command {
	v := s.cfg.Backend.View()
	open := slices.DeleteFunc(v.Silences(), func(row *fsm.Silence) bool { return row.Until != 0 })
	if len(open) == 0 {
		clear(gone)
		return nil
	}
	stands := map[string]bool{}
	for _, w := range s.clusterState(v).warnings() {
		stands[w.ID] = true
	}
	var out []fsm.Command
	now := s.cfg.Now()
	for _, row := range open {
		since, ok := gone[row.Warning]
		switch {
		case stands[row.Warning]:
			delete(gone, row.Warning)
		case !ok:
			gone[row.Warning] = now
		case now.Sub(since) >= silenceGrace:
			out = append(out, &fsm.SilenceWarning{Warning: row.Warning, End: true, If: fsm.Match(row.Modified)})
		}
	}
	return out
}
