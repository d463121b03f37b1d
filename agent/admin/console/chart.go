package console

import (
	"fmt"
	"html/template"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// meter draws a usage bar. All arguments are in thousandths. full is the solid part, and half is an additional lighter part, used
// for seats that are pending release. If warn is positive and full reaches it, the bar gets the warning color.
func meter(full, half, warn int) template.HTML {
	class := "fill"
	if warn > 0 && full >= warn {
		class = "fill warn"
	}
	full = min(max(full, 0), 1000)
	s := fmt.Sprintf(`<svg class="meter" aria-hidden="true"><rect class="track" width="100%%" height="6" rx="3"/><rect class="%s" width="%s%%" height="6" rx="3"/>`, class, tenths(full))
	if half = min(half, 1000-full); half > 0 {
		s += fmt.Sprintf(`<rect class="half" x="%s%%" width="%s%%" height="6"/>`, tenths(full), tenths(half))
	}
	return template.HTML(s + "</svg>") //nolint:gosec // contains only numbers
}

// tenths formats n/10, omitting a zero decimal. It converts thousandths to percent.
func tenths(n int) string {
	if n%10 == 0 {
		return fmt.Sprint(n / 10)
	}
	return fmt.Sprintf("%d.%d", n/10, n%10)
}

// runs draws one bar for each recent run of a task, with a height proportional to its duration, and highlights failed runs. altText
// describes the chart for screen readers.
func runs(altText string, all []api.PastRun) template.HTML {
	const places, height = 14, 24
	var longest time.Duration
	for _, r := range all {
		longest = max(longest, r.Took.D())
	}
	if len(all) == 0 {
		return ""
	}
	var b strings.Builder
	fmt.Fprintf(&b, `<svg class="runs" role="img" aria-label="%s">`, template.HTMLEscapeString(altText))
	for i, r := range all[max(0, len(all)-places):] {
		high, class := 3, ""
		if longest > 0 {
			high = max(3, int(r.Took.D()*(height-5)/longest))
		}
		switch {
		case isFailure(r.State):
			class = ` class="err"`
		case r.State != "succeeded":
			class = ` class="skip-run"`
		}
		fmt.Fprintf(&b, `<rect%s x="%s%%" y="%d" width="5%%" height="%d" rx="1"/>`, class, tenths(i*1000/places), height-high, high)
	}
	b.WriteString("</svg>")
	return template.HTML(b.String()) //nolint:gosec // contains only numbers and escaped text
}

func isFailure(state string) bool { return state == "failed" || state == "lost" || state == "missed" }

// Durations draws the durations of recent runs over a band that marks the usual duration. altText describes the chart for screen
// readers.
func (v *view) Durations(altText string, all []api.PastRun, usual time.Duration) template.HTML {
	const height = 72
	longest := usual
	for _, r := range all {
		longest = max(longest, r.Took.D())
	}
	if longest == 0 {
		return ""
	}
	high := func(d time.Duration) int { return int(d * (height - 6) / longest) }
	var b strings.Builder
	fmt.Fprintf(&b, `<svg class="chart axis timed" height="%d" role="img" aria-label="%s">`, height, template.HTMLEscapeString(altText))
	if usual > 0 {
		fmt.Fprintf(&b, `<rect class="band" y="%d" width="100%%" height="%d"/>`, max(0, height-high(usual*5/4)), max(2, high(usual/2)))
	}
	b.WriteString(scaleLine(v.Took(longest), height-high(longest)) + scaleLine("0", height))
	for i, r := range all {
		class := "run"
		if isFailure(r.State) {
			class = "err"
		} else if r.State != "succeeded" {
			class = "plan"
		}
		h := max(3, high(r.Took.D()))
		fmt.Fprintf(&b, `<rect class="%s" x="%s%%" y="%d" width="2.4%%" height="%d" rx="1"/>`,
			class, tenths((api.MaxRuns-len(all)+i)*1000/api.MaxRuns), height-h, h)
	}
	return template.HTML(b.String() + "</svg>") //nolint:gosec // contains only numbers and escaped text
}

// spread draws a histogram of equal ranges from 0 to 100% and labels each bar with its count. The highest range has the error
// color. altText describes the chart for screen readers.
func spread(altText string, counts []int) template.HTML {
	const height, base = 80, 62
	var b strings.Builder
	fmt.Fprintf(&b, `<svg class="chart axis" height="%d" role="img" aria-label="%s">`, height, template.HTMLEscapeString(altText))
	top, wide := max(1, slices.Max(counts)), 1000/len(counts)
	for i, n := range counts {
		class, high := "run", max(1, n*(base-16)/top)
		if i == len(counts)-1 && n > 0 {
			class = "err"
		}
		fmt.Fprintf(&b, `<rect class="%s" x="%s%%" y="%d" width="%s%%" height="%d"/>`,
			class, tenths(i*wide), base-high, tenths(wide-10), high)
		if n > 0 {
			fmt.Fprintf(&b, `<text class="note" x="%s%%" y="%d" text-anchor="middle">%d</text>`, tenths(i*wide+wide/2-5), base-high-4, n)
		}
		if i%2 == 0 {
			fmt.Fprintf(&b, `<text x="%s%%" y="%d">%d %%</text>`, tenths(i*wide), height-4, i*wide/10)
		}
	}
	return template.HTML(b.String() + "</svg>") //nolint:gosec // contains only numbers and escaped text
}

// scaleMargin is the space above the top of a lane's scale, in pixels.
const scaleMargin = 12

// scaleTop returns the upper end of the scale for values: the lowest of 1, 2, 3, 5, 10, 20 and so on that none of them exceeds.
func scaleTop(values []int) int {
	for power, peak := 1, slices.Max(values); ; power *= 10 {
		for _, digit := range []int{1, 2, 3, 5} {
			if digit*power >= peak {
				return digit * power
			}
		}
	}
}

// valueAxis draws a line at the top of a lane's scale, and labels both ends to the left of the lane.
func (v *request) valueAxis(top, height int) string {
	label := v.Number(top)
	if top >= 1e6 {
		label = v.Number(top/1e6) + "M"
	} else if top >= 1e4 {
		label = v.Number(top/1e3) + "k"
	}
	return scaleLine(label, scaleMargin-1) + fmt.Sprintf(`<text x="-5" y="%d" text-anchor="end">0</text>`, height-1)
}

// scaleLine draws a horizontal line with a label to the left of the chart.
func scaleLine(label string, y int) string {
	return fmt.Sprintf(`<line class="tick" x2="100%%" y1="%d" y2="%[1]d"/><text x="-5" y="%d" text-anchor="end">%s</text>`,
		y, y+4, template.HTMLEscapeString(label))
}

// minSparklineValues is the minimum number of values in a sparkline. With fewer, it would look empty.
const minSparklineValues = 5

// sparkline draws values as a sparkline for a table row. It begins at the first known value.
func sparkline(values []int) template.HTML {
	const height = 24
	values = values[firstKnown(values):]
	known := 0
	for _, n := range values {
		if n != api.Unknown {
			known++
		}
	}
	if known < minSparklineValues || slices.Max(values) <= 0 {
		return ""
	}
	svg := `<svg class="mini" viewBox="0 0 1000 24" preserveAspectRatio="none" aria-hidden="true">`
	return template.HTML(svg + area(values, slices.Max(values), height, height-2) + "</svg>") //nolint:gosec // contains only numbers
}

// area returns the SVG paths of an area chart, scaled so that the value top has the height high. Unknown values leave gaps.
func area(values []int, top, height, high int) string {
	var b strings.Builder
	for i := 0; i < len(values); i++ {
		first := i
		var line strings.Builder
		for ; i < len(values) && values[i] != api.Unknown; i++ {
			fmt.Fprintf(&line, "L%d %s", i*1000/(len(values)-1), tenths(height*10-15-values[i]*high*10/top))
		}
		switch {
		case i != first+1:
		case i < len(values): // widen an isolated point so that it is visible
			line.WriteString("h4")
		default:
			line.WriteString("h-4")
		}
		if i > first {
			path := "M" + line.String()[1:]
			fmt.Fprintf(&b, `<path class="area" d="%sV%dH%dZ"/><path class="line" d="%s"/>`, path, height, first*1000/(len(values)-1), path)
		}
	}
	return b.String()
}
