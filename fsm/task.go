package fsm

import (
	"regexp"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// When describes the task's schedule and triggers. The text is also stored in audit rows.
func (t *Task) When() string {
	var out []string
	if t.Cron != "" {
		out = append(out, "cron "+t.Cron)
	}
	if t.Every > 0 {
		out = append(out, "every "+shortDuration(t.Every))
	}
	for i := range t.Triggers {
		out = append(out, t.Triggers[i].unquoted())
	}
	return strings.Join(out, "; ")
}

// Work describes the task's action. The text is also stored in audit rows.
func (t *Task) Work() string {
	switch t.Action {
	case ActionHTTP:
		return t.Call.Method + " " + t.Call.URL
	case ActionExec:
		return "program " + t.Program
	}
	return "document " + t.Document
}

// CheckTask validates a task independently of the state. It does not check that the tasks and secrets that it refers to exist, and
// it does not parse cron expressions or time zones.
func CheckTask(k *Task) error {
	if err := checkTask(k); err != nil {
		return err
	}
	return nil
}

func checkTask(k *Task) *Error {
	if err := checkTaskName(k.Name); err != nil {
		return err
	}
	if err := checkWork(k); err != nil {
		return err
	}
	if err := checkLists(k); err != nil {
		return err
	}
	switch {
	case k.Cron != "" && k.Every != 0, k.Cron == "" && k.Every == 0 && len(k.Triggers) == 0:
		return refuse(CodeInvalid, "task %s: give either a cron expression or an interval, or triggers", k.Name)
	case k.Every != 0 && k.Every < time.Second:
		return refuse(CodeInvalid, "task %s: an interval is at least 1s", k.Name)
	case len(k.Cron) > 2*MaxNameBytes || len(k.Zone) > MaxNameBytes:
		return refuse(CodeInvalid, "task %s: the cron expression or time zone is too long", k.Name)
	case k.Attempts < 1 || k.Attempts > 100:
		return refuse(CodeInvalid, "task %s: attempts %d: use 1 to 100", k.Name, k.Attempts)
	case k.Timeout < time.Second || k.Timeout > 7*24*time.Hour:
		return refuse(CodeInvalid, "task %s: timeout %s: use 1s to 168h", k.Name, k.Timeout)
	case k.CatchUp < time.Second || k.CatchUp > 30*24*time.Hour:
		return refuse(CodeInvalid, "task %s: catch-up %s: use 1s to 720h", k.Name, k.CatchUp)
	case k.Priority < 0 || k.Priority > 1000:
		return refuse(CodeInvalid, "task %s: priority %d: use 1 to 1000; the lowest goes first", k.Name, k.Priority)
	}
	switch k.Overlap {
	case OverlapSkip, OverlapQueue, OverlapAllow, OverlapCancel:
	default:
		return refuse(CodeInvalid, "task %s: overlap %q: use skip, queue-one, allow or cancel-previous", k.Name, clip(string(k.Overlap), 32))
	}
	switch k.Missed {
	case MissedLatest, MissedAll, MissedSkip:
	default:
		return refuse(CodeInvalid, "task %s: missed %q: use run-latest, run-all or skip", k.Name, clip(string(k.Missed), 32))
	}
	switch k.Spread {
	case SpreadOne, SpreadInTurn, SpreadAtOnce:
	default:
		return refuse(CodeInvalid, "task %s: spread %q: use one, in-turn or at-once", k.Name, clip(string(k.Spread), 32))
	}
	for _, s := range append([]string{k.Engine, k.Tag}, k.Labels...) {
		if s != "" && !peer.ValidName(s) {
			return refuse(CodeInvalid, "task %s: %q is no name of an engine, a tag or a label: use a-z, 0-9, - and .", k.Name, clip(s, 64))
		}
	}
	return nil
}

// checkWork validates the task's action.
func checkWork(k *Task) *Error {
	switch {
	case k.Action != ActionReload && k.Action != ActionHTTP && k.Action != ActionExec:
		return refuse(CodeInvalid, "task %s: action %q: use reload, http or exec", k.Name, clip(string(k.Action), 32))
	case k.Action == ActionReload && (k.Document == "" || len(k.Document) > 2*MaxNameBytes):
		return refuse(CodeInvalid, "task %s: name a document of at most %d bytes", k.Name, 2*MaxNameBytes)
	case k.Action != ActionReload && k.Document+k.Engine != "":
		return refuse(CodeInvalid, "task %s: it reloads no document, and needs no engine", k.Name)
	case (k.Action == ActionHTTP) != (k.Call.URL != ""):
		return refuse(CodeInvalid, "task %s: an address is for calls, and they need one", k.Name)
	case (k.Action == ActionExec) != (k.Program != "") || k.Program != "" && !peer.ValidName(k.Program):
		return refuse(CodeInvalid, "task %s: a program is named as in the configuration of the nodes that offer it", k.Name)
	}
	if n := k.Call.size(); n > maxCallBytes {
		return refuse(CodeInvalid, "task %s: the call has %d bytes, at most %d are possible", k.Name, n, maxCallBytes)
	}
	return nil
}

const maxCallBytes = 16 << 10

func (c *Call) size() int {
	n := len(c.Method) + len(c.URL) + len(c.Body) + 8*len(c.Status)
	for _, h := range c.Header {
		n += len(h.Key) + len(h.Value) + 4
	}
	return n
}

// secretName finds ${secret:NAME}.
var secretName = regexp.MustCompile(`\$\{secret:([a-z0-9.-]{1,63})\}`)

// Secrets returns the names of the secrets that the request's headers refer to.
func (c *Call) Secrets() []string {
	var out []string
	for _, h := range c.Header {
		for _, m := range secretName.FindAllStringSubmatch(h.Value, -1) {
			out = append(out, m[1])
		}
	}
	return out
}

// ExpandSecrets replaces each ${secret:NAME} in a header's value by what secret returns for NAME.
func ExpandSecrets(value string, secret func(name string) (string, error)) (string, error) {
	var err error
	out := secretName.ReplaceAllStringFunc(value, func(ref string) string {
		s, e := secret(secretName.FindStringSubmatch(ref)[1])
		if e != nil && err == nil {
			err = e
		}
		return s
	})
	return out, err
}

const maxLabels = 32

// checkLists validates the task's triggers and windows, and the number of its labels.
func checkLists(k *Task) *Error {
	if len(k.Triggers) > maxTriggers || len(k.NotWhile) > maxWindows || len(k.Labels) > maxLabels {
		return refuse(CodeInvalid, "task %s: it has at most %d triggers, %d windows and %d labels", k.Name, maxTriggers, maxWindows, maxLabels)
	}
	continuous := 0
	for i := range k.Triggers {
		if err := k.Triggers[i].check(); err != nil {
			return refuse(CodeInvalid, "task %s: trigger %s: %s", k.Name, clip(k.Triggers[i].unquoted(), 128), err)
		}
		if k.Triggers[i].Kind == TriggerContinuous {
			continuous++
		}
	}
	if continuous > 1 {
		return refuse(CodeInvalid, "task %s: it can be continuous only once", k.Name)
	}
	for _, w := range k.NotWhile {
		if err := w.check(); err != nil {
			return refuse(CodeInvalid, "task %s: %s", k.Name, err)
		}
	}
	return nil
}
