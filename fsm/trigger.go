package fsm

import (
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/fsm/unicode15"
)

// Trigger starts a task, in addition to the task's Cron or Every and independently of its other triggers. See ParseTrigger for its
// text form.
type Trigger struct {
	Kind  TriggerKind
	Off   bool
	Start Stamp           // when the trigger becomes active; the time of TriggerOnce; the origin of TriggerEvery. Zero means Task.Start
	End   Stamp           // when the trigger becomes inactive; zero for never
	Cron  string          // for TriggerCron, in the task's Zone
	Every time.Duration   // interval of TriggerEvery, pause of TriggerContinuous, span of TriggerAllOf
	Tasks []string        // TriggerAfter: one; TriggerAllOf: at least two
	On    OccurrenceState // TriggerAfter: succeeded or failed; "" for either

	// Met is maintained by the state machine. For TriggerAllOf, it holds the latest success time of each of Tasks since the trigger
	// last fired.
	Met []Stamp

	Round Round     // maintained by the state machine for TriggerAllOf, from feature level 16
	Order TaskOrder // likewise, from feature level 17
}

// CodecEncodeSelf implements codec.Selfer.
func (g *Trigger) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, g, "Met") }

// CodecDecodeSelf implements codec.Selfer.
func (g *Trigger) CodecDecodeSelf(d *codec.Decoder) {
	type plain Trigger
	d.MustDecode((*plain)(g))
}

// TriggerKind is what a trigger waits for.
type TriggerKind string

// The first three kinds fire at fixed times. The others wait for an event.
const (
	TriggerCron       TriggerKind = "cron"
	TriggerEvery      TriggerKind = "every"
	TriggerOnce       TriggerKind = "once"
	TriggerContinuous TriggerKind = "continuous" // a pause after the task's own previous run
	TriggerAfter      TriggerKind = "after"      // the end of another task's run
	TriggerAllOf      TriggerKind = "all-of"     // success of several tasks within a span
	TriggerExternal   TriggerKind = "external"   // a request from another system
)

// Timed reports whether the trigger is time-based.
func (g *Trigger) Timed() bool {
	return g.Kind == TriggerCron || g.Kind == TriggerEvery || g.Kind == TriggerOnce
}

// isActive reports whether one of the task's triggers is switched on and now is between its start and end.
func (t *Task) isActive(g *Trigger, now Stamp) bool {
	return !g.Off && now >= max(g.Start, t.Start) && (g.End == 0 || now < g.End)
}

const (
	maxTriggers = 32
	maxUpstream = 32 // tasks per trigger

	// defaultPause is the default pause between runs of a continuous task.
	defaultPause = time.Second
)

// triggerForms describes the syntax of triggers in error messages.
const triggerForms = "write cron EXPRESSION, every DURATION, once TIME, continuous [DURATION], after TASK [succeeded|failed|any], " +
	"all-of TASK TASK... within DURATION, or external; optionally followed by from TIME, until TIME, off"

// ParseTrigger parses the text form of a trigger. Task names that contain spaces must be quoted.
//
//	cron 30 2 * * 1-5
//	every 1h
//	once 2030-01-31T06:00:00Z
//	continuous 30s                      runs again 30s after each run ends (default 1s)
//	after load [succeeded|failed|any]   the default is succeeded
//	all-of load clean within 2h
//	external
//
// Each form may be followed by "from TIME", "until TIME" and "off", in this order. Cron expressions are not validated.
func ParseTrigger(text string) (Trigger, error) {
	g, err := parseTrigger(words(text))
	if err != nil {
		return Trigger{}, fmt.Errorf("trigger %q: %w", clip(text, 128), err)
	}
	return g, nil
}

func parseTrigger(words []string) (Trigger, error) {
	var g Trigger
	words, err := g.conditions(words)
	if err != nil {
		return g, err
	}
	if len(words) == 0 {
		return g, fmt.Errorf("it is empty; %s", triggerForms)
	}
	g.Kind = TriggerKind(words[0])
	args := words[1:]
	switch {
	case g.Kind == TriggerCron && len(args) > 0:
		g.Cron = strings.Join(args, " ")
	case g.Kind == TriggerEvery && len(args) == 1:
		g.Every, err = parseSpan(args[0])
	case g.Kind == TriggerOnce && len(args) == 1 && g.Start == 0:
		g.Start, err = parseTime(args[0])
	case g.Kind == TriggerContinuous && len(args) <= 1:
		if g.Every = defaultPause; len(args) == 1 {
			g.Every, err = parseSpan(args[0])
		}
	case g.Kind == TriggerAfter && len(args) >= 1 && len(args) <= 2:
		g.Tasks = args[:1]
		g.On, err = parseEnd(args[1:])
	case g.Kind == TriggerAllOf && len(args) >= 4 && args[len(args)-2] == "within":
		g.Tasks = args[:len(args)-2]
		g.Every, err = parseSpan(args[len(args)-1])
	case g.Kind == TriggerExternal && len(args) == 0:
	default:
		err = fmt.Errorf("%s", triggerForms)
	}
	return g, err
}

// conditions parses the trailing "from", "until" and "off" clauses into g and returns the remaining words.
func (g *Trigger) conditions(words []string) ([]string, error) {
	if n := len(words); n > 1 && words[n-1] == "off" {
		g.Off, words = true, words[:n-1]
	}
	for _, c := range []struct {
		word string
		at   *Stamp
	}{{"until", &g.End}, {"from", &g.Start}} {
		n := len(words)
		if n < 3 || words[n-2] != c.word {
			continue
		}
		t, err := parseTime(words[n-1])
		if err != nil {
			return nil, err
		}
		*c.at, words = t, words[:n-2]
	}
	return words, nil
}

func parseTime(word string) (Stamp, error) {
	t, err := time.Parse(time.RFC3339, word)
	if y := t.UTC().Year(); err != nil || y < 1970 || y > 2200 {
		return 0, fmt.Errorf("%q is not a time such as 2030-01-31T06:00:00Z", clip(word, 64))
	}
	return StampOf(t), nil
}

func parseSpan(word string) (time.Duration, error) {
	d, err := peer.ParseDuration(word)
	if err != nil || d <= 0 {
		return 0, fmt.Errorf("%q is not a duration such as 90s or 1h30m", clip(word, 64))
	}
	return d, nil
}

func parseEnd(words []string) (OccurrenceState, error) {
	if len(words) == 0 {
		return OccurrenceSucceeded, nil
	}
	switch s := OccurrenceState(words[0]); s {
	case OccurrenceSucceeded, OccurrenceFailed:
		return s, nil
	case "any":
		return "", nil
	}
	return "", fmt.Errorf("%q: the result must be succeeded, failed or any", clip(words[0], 64))
}

// String returns the text form that ParseTrigger accepts.
func (g *Trigger) String() string { return g.text(quoteWords(g.Tasks)) }

// unquoted returns the text used in rejections and the audit log. It does not quote task names, to match nodes below feature level 6.
func (g *Trigger) unquoted() string { return g.text(g.Tasks) }

func (g *Trigger) text(tasks []string) string {
	words := []string{string(g.Kind)}
	start := g.Start
	switch g.Kind {
	case TriggerCron:
		words = append(words, g.Cron)
	case TriggerEvery, TriggerContinuous:
		words = append(words, shortDuration(g.Every))
	case TriggerOnce:
		words, start = append(words, timeText(g.Start)), 0
	case TriggerAfter:
		on := "any"
		if g.On != "" {
			on = string(g.On)
		}
		words = append(append(words, tasks...), on)
	case TriggerAllOf:
		words = append(append(words, tasks...), "within", shortDuration(g.Every))
	}
	if start != 0 {
		words = append(words, "from", timeText(start))
	}
	if g.End != 0 {
		words = append(words, "until", timeText(g.End))
	}
	if g.Off {
		words = append(words, "off")
	}
	return strings.Join(words, " ")
}

func timeText(s Stamp) string { return s.Time().Format(time.RFC3339Nano) }

// check validates the trigger independently of the state. The trigger need not have come from ParseTrigger.
func (g *Trigger) check() error {
	least, most, tasks := time.Duration(0), time.Duration(0), 0
	switch g.Kind {
	case TriggerCron:
		if g.Cron == "" || len(g.Cron) > 2*MaxNameBytes {
			return fmt.Errorf("the cron expression is missing or too long")
		}
	case TriggerEvery:
		least, most = time.Second, 10*365*24*time.Hour
	case TriggerOnce:
		if g.Start == 0 {
			return fmt.Errorf("it names no time")
		}
	case TriggerContinuous:
		least, most = time.Second, 30*24*time.Hour
	case TriggerAfter:
		tasks = 1
	case TriggerAllOf:
		least, most, tasks = time.Second, 30*24*time.Hour, maxUpstream
	case TriggerExternal:
	default:
		return fmt.Errorf("%s", triggerForms)
	}
	if g.Every < least || g.Every > most {
		return fmt.Errorf("%s: use %s to %s", shortDuration(g.Every), shortDuration(least), shortDuration(most))
	}
	if len(g.Tasks) > tasks || tasks > 0 && len(g.Tasks) < min(tasks, 2) {
		return fmt.Errorf("it names %d tasks, and can name %d to %d", len(g.Tasks), min(tasks, 2), tasks)
	}
	for i, name := range g.Tasks {
		if slices.Contains(g.Tasks[:i], name) {
			return fmt.Errorf("it names task %s twice", clip(name, 64))
		}
	}
	if g.On != "" && g.On != OccurrenceSucceeded && g.On != OccurrenceFailed {
		return fmt.Errorf("the result must be succeeded or failed, not %s", clip(string(g.On), 64))
	}
	return nil
}

// Window is a recurring period in which a task does not run. It starts according to Cron and lasts For.
type Window struct {
	Cron string // in the task's Zone
	For  time.Duration
}

const (
	maxWindows = 16
	maxWindow  = 31 * 24 * time.Hour
)

// ParseWindow parses a window such as "0 22 * * sat for 6h".
func ParseWindow(text string) (Window, error) {
	words := unicode15.Fields(text)
	n := len(words)
	if n < 3 || words[n-2] != "for" {
		return Window{}, fmt.Errorf("window %q: write EXPRESSION for DURATION, such as 0 22 * * sat for 6h", clip(text, 128))
	}
	d, err := parseSpan(words[n-1])
	if err != nil {
		return Window{}, fmt.Errorf("window %q: %w", clip(text, 128), err)
	}
	return Window{Cron: strings.Join(words[:n-2], " "), For: d}, nil
}

// String returns the text form that ParseWindow accepts.
func (w Window) String() string { return w.Cron + " for " + shortDuration(w.For) }

func (w Window) check() error {
	if w.Cron == "" || len(w.Cron) > 2*MaxNameBytes || w.For < time.Minute || w.For > maxWindow {
		return fmt.Errorf("window %q: it needs a cron expression and a duration of 1m to %s",
			clip(w.String(), 128), shortDuration(maxWindow))
	}
	return nil
}

// From feature level 6 on, task names are free-form. Below that level they follow the rules for node names.

// checkTaskName accepts a name of one line that can be typed, read and put in quotes.
func checkTaskName(s string) *Error {
	if peer.ValidName(s) {
		return nil
	}
	switch {
	case s == "" || len(s) > MaxNameBytes:
		return refuse(CodeInvalid, "task name %q: use 1 to %d bytes", clip(s, 64), MaxNameBytes)
	case !utf8.ValidString(s):
		return refuse(CodeInvalid, "task name %q: it is not UTF-8", clip(s, 64))
	case strings.ContainsFunc(s, isInvisible) || strings.Contains(s, `"`):
		return refuse(CodeInvalid, "task name %q: leave out quotation marks, line breaks and characters that cannot be seen", clip(s, 64))
	case unicode15.TrimSpace(s) != s || s[0] == '-' || s[0] == '.':
		return refuse(CodeInvalid, "task name %q: begin with a letter or digit, and leave out spaces around it", clip(s, 64))
	}
	return nil
}

// isInvisible reports whether r is invisible or changes how other characters are displayed. The list must never be updated for newer
// Unicode versions, because all nodes must agree.
func isInvisible(r rune) bool {
	return r < 0x20 || 0x7f <= r && r < 0xa0 || r == 0xad || r == 0x200b || r == 0x200e ||
		r == 0x200f || 0x2028 <= r && r <= 0x202e || 0x2060 <= r && r <= 0x206f || r == 0xfeff
}

// words splits text at white space, except inside quotation marks.
func words(text string) []string {
	var out []string
	for {
		text = strings.TrimLeftFunc(text, unicode15.IsSpace)
		if text == "" {
			return out
		}
		word, rest := quoted(text)
		if word == "" {
			end := strings.IndexFunc(text, unicode15.IsSpace)
			if end < 0 {
				end = len(text)
			}
			word, rest = text[:end], text[end:]
		}
		out, text = append(out, word), rest
	}
}

// quoted returns the quoted word at the start of text, or "" if there is none. The closing quotation mark must be followed by white
// space or the end of the text.
func quoted(text string) (word, rest string) {
	if text[0] != '"' {
		return "", ""
	}
	for i := 1; i < len(text); i++ {
		if text[i] != '"' {
			continue
		}
		if next, _ := utf8.DecodeRuneInString(text[i+1:]); i+1 == len(text) || unicode15.IsSpace(next) {
			return text[1:i], text[i+1:]
		}
	}
	return "", ""
}

// quoteWords quotes the names that contain white space, so that words can parse them.
func quoteWords(names []string) []string {
	out := make([]string, len(names))
	for i, s := range names {
		if out[i] = s; strings.ContainsFunc(s, unicode15.IsSpace) {
			out[i] = `"` + s + `"`
		}
	}
	return out
}
