package console

import (
	"fmt"
	"html/template"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// scale is the time axis that all lanes of a chart share. Positions are in thousandths of its width.
type scale struct {
	from    time.Time
	length  time.Duration
	now     int // position of the current time; upcoming runs are drawn after it
	ticks   []tick
	outages []tick // starts of node outages, oldest first
}

// tick is a labeled position on the axis.
type tick struct {
	At   int
	Text string
}

// maxOutages limits the outages marked in a chart, because more lines would hide the data.
const maxOutages = 8

// scaleOf returns the axis for the statistics f. If ahead is true, the last fifth of the axis shows the future.
func (v *request) scaleOf(f api.Figures, ahead bool) scale {
	past := time.Duration(max(1, len(f.Sessions)-1)) * f.Step.D()
	s := scale{from: f.From.In(v.Location), length: past, now: 1000}
	if ahead {
		s.length, s.now = past*5/4, 800
	}
	t, every := time.Date(s.from.Year(), s.from.Month(), s.from.Day(), s.from.Hour()/3*3, 0, 0, 0, v.Location), 3*time.Hour
	if past <= time.Hour {
		every = 10 * time.Minute
	}
	for ; !t.After(s.from.Add(s.length)); t = t.Add(every) {
		if t.Before(s.from) {
			continue
		}
		text := t.Format("15:04")
		if text == "00:00" {
			text = v.ShortWeekday(t.Weekday()) + " " + strconv.Itoa(t.Day())
		}
		s.ticks = append(s.ticks, tick{s.place(t), text})
	}
	for _, a := range f.Absences[max(0, len(f.Absences)-maxOutages):] {
		s.outages = append(s.outages, tick{min(s.place(a.From), s.now), v.describeOutage(a)})
	}
	return s
}

func (v *request) describeOutage(a api.Absence) string {
	if a.Until.IsZero() {
		return v.T("%s has been down since %s", a.Node.Name, v.When(a.From))
	}
	return v.T("%s was down for %s from %s", a.Node.Name, v.Took(a.Until.Sub(a.From)), v.When(a.From))
}

// place returns the position of t, clamped to the ends of the axis.
func (s scale) place(t time.Time) int {
	return int(min(max(t.Sub(s.from), 0), s.length) * 1000 / s.length)
}

// axis draws the time labels.
func (s scale) axis() template.HTML {
	var b strings.Builder
	b.WriteString(`<svg class="chart axis" height="18" aria-hidden="true">`)
	for i, t := range s.ticks {
		class := ""
		if i%2 == 1 { // narrow screens hide every other label
			class = ` class="wide"`
		}
		if t.At > 20 && t.At < 980 {
			fmt.Fprintf(&b, `<text x="%s%%" y="13" text-anchor="middle"%s>%s</text>`, tenths(t.At), class, template.HTMLEscapeString(t.Text))
		}
	}
	return template.HTML(b.String() + "</svg>") //nolint:gosec // contains only numbers and escaped text
}

// draw wraps shapes, which must be safe markup, in an SVG element with the grid lines and the cursor that all lanes share. altText
// describes the lane for screen readers.
func (s scale) draw(role, altText string, height int, shapes string) template.HTML {
	var b strings.Builder
	line := func(class string, at int) {
		fmt.Fprintf(&b, `<line class="%s" x1="%[2]s%%" x2="%[2]s%%" y2="%d"/>`, class, tenths(at), height)
	}
	fmt.Fprintf(&b, `<svg class="chart" height="%d" role="%s" aria-label="%s">`, height, role, template.HTMLEscapeString(altText))
	if s.now < 1000 {
		fmt.Fprintf(&b, `<rect class="later" x="%s%%" width="%s%%" height="%d"/>`, tenths(s.now), tenths(1000-s.now), height)
		line("now", s.now)
	}
	for _, t := range s.ticks {
		line("tick", t.At)
	}
	for _, t := range s.outages {
		line("flag", t.At)
	}
	fmt.Fprintf(&b, `%s<line class="cursor" y2="%d"/></svg>`, shapes, height)
	return template.HTML(b.String()) //nolint:gosec // contains only numbers and escaped text
}

// curve draws values as an area chart. Unknown values leave gaps.
func (s scale) curve(values []int, height int) string {
	return fmt.Sprintf(`<svg width="%s%%" height="%[2]d" viewBox="0 0 1000 %[2]d" preserveAspectRatio="none">%s</svg>`, tenths(s.now), height, area(values, height, height-8))
}

// failures draws a bar for each step with failed requests, as a single path. It also labels the latest node outage, which is the
// most likely cause.
func (s scale) failures(values []int, height int) string {
	var bars strings.Builder
	top, steps := slices.Max(values), max(1, len(values)-1)
	for i, n := range values {
		if n > 0 {
			fmt.Fprintf(&bars, "M%d %dh6V%dh-6z", min(i*1000/steps, 994), height-max(3, n*(height-16)/top), height)
		}
	}
	out := ""
	if bars.Len() > 0 {
		out = fmt.Sprintf(`<svg width="%s%%" height="%[2]d" viewBox="0 0 1000 %[2]d" preserveAspectRatio="none"><path class="err" d="%s"/></svg>`, tenths(s.now), height, bars.String())
	}
	return out + s.lastOutage()
}

// lastOutage draws the label of the latest node outage.
func (s scale) lastOutage() string {
	if len(s.outages) == 0 {
		return ""
	}
	last := s.outages[len(s.outages)-1]
	return failureLabel(last.Text, last.At, last.At, 4)
}
