package wiretest

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
)

// Judge compares the results of a case with its expectations and returns one line per difference.
func (c *Case) Judge(a Answers, seen []Seen) []string {
	j := judge{c: c}
	j.answered(a)
	var whole, part []Seen
	for _, s := range seen {
		switch {
		case s.Wrong != "":
			j.say("the door sent an invalid request: %s", s.Wrong)
		case s.Whole:
			whole = append(whole, s)
		default:
			part = append(part, s)
		}
		j.clean(s)
	}
	j.reached(whole)
	j.begun(part)
	return j.wrong
}

type judge struct {
	c     *Case
	wrong []string
}

func (j *judge) say(format string, args ...any) {
	j.wrong = append(j.wrong, fmt.Sprintf(format, args...))
}

// answered checks the responses that the client received.
func (j *judge) answered(a Answers) {
	var want []int
	for _, o := range j.c.Outcomes {
		switch o.Kind {
		case Pass:
			want = append(want, 200)
		case Switch:
			want = append(want, 101)
		case Own, Deny:
			want = append(want, o.Status)
		case Begin:
		}
	}
	if j.c.End == Stays {
		want = append(want, 200) // the response to the request for CanaryTarget
	}
	if !slices.Equal(want, a.Statuses) {
		j.say("answers %v, want %v", a.Statuses, want)
	}
	if !a.Ended {
		j.say("the connection stays open")
	}
}

// reached checks the complete requests that the engine received.
func (j *judge) reached(whole []Seen) {
	var want []Outcome
	for _, o := range j.c.Outcomes {
		if o.Kind == Pass || o.Kind == Switch {
			want = append(want, o)
		}
	}
	if j.c.End == Stays {
		want = append(want, Outcome{Method: "GET", Target: CanaryTarget})
	}
	for i := range max(len(want), len(whole)) {
		switch {
		case i >= len(want):
			j.say("the engine saw %s, which is one too many", line(whole[i]))
		case i >= len(whole):
			j.say("the engine did not see %s %.60s", want[i].Method, want[i].Target)
		default:
			j.compare(want[i], whole[i])
		}
	}
}

func (j *judge) compare(o Outcome, s Seen) {
	if s.Method != o.Method || s.Target != o.Target || !bytes.Equal(s.Body, o.Body) {
		j.say("the engine saw %s, want %s", line(s), line(Seen{Method: o.Method, Target: o.Target, Body: o.Body}))
	}
	all := Seen{Fields: slices.Concat(s.Fields, s.Trailer)}
	for _, f := range o.With {
		if v, _ := all.Get(f.Name); v != f.Value || all.count(f.Name) != 1 {
			j.say("the engine saw %d fields %s, %.60q, want one, %q", all.count(f.Name), f.Name, v, f.Value)
		}
	}
	for _, name := range o.Without {
		if v, ok := all.Get(name); ok {
			j.say("the engine saw %s: %.60q", name, v)
		}
	}
}

// begun checks the partial requests that the engine received.
func (j *judge) begun(part []Seen) {
	may := 0
	for _, o := range j.c.Outcomes {
		if o.Kind == Begin {
			may++
		}
	}
	for i, s := range part {
		if i >= may || !j.c.MayBegin(s) {
			j.say("the engine saw the beginning of %s", line(s))
		}
	}
}

// MayBegin reports whether s is a partial request that this case allows. Such a request is recorded when its connection ends, which
// may be after the case has finished.
func (c *Case) MayBegin(s Seen) bool {
	return !s.Whole && s.Wrong == "" && slices.ContainsFunc(c.Outcomes, func(o Outcome) bool {
		return o.Kind == Begin && o.Method == s.Method && o.Target == s.Target && bytes.HasPrefix(o.Body, s.Body)
	})
}

// clean checks that the door's own cookie did not reach the engine.
func (j *judge) clean(s Seen) {
	for _, f := range s.Fields {
		if !strings.EqualFold(f.Name, "Cookie") {
			continue
		}
		for pair := range strings.SplitSeq(f.Value, ";") {
			if name, _, _ := strings.Cut(pair, "="); strings.TrimSpace(name) == "usher" {
				j.say("the engine saw the door's cookie")
			}
		}
	}
}

func line(s Seen) string {
	return fmt.Sprintf("%s %.60s with %d bytes %.60q", s.Method, s.Target, len(s.Body), s.Body)
}
