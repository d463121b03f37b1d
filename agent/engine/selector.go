package engine

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
)

var (
	metricName = regexp.MustCompile(`^[a-zA-Z_:][a-zA-Z0-9_:]*`)
	labelPair  = regexp.MustCompile(`^\s*([a-zA-Z_]\w*)\s*(=~|!~|!=|=)\s*("(?:[^"\\]|\\.)*")\s*(,|})`)
	labelName  = regexp.MustCompile(`^[a-zA-Z_]\w*$`)
)

type label struct{ name, operator, value string }

// cutSeries reads NAME or NAME{LABEL="VALUE",...} from the start of s. Selectors and the lines of a Prometheus page
// share this syntax.
func cutSeries(s string) (name string, labels []label, rest string, err error) {
	if name = metricName.FindString(s); name == "" {
		return "", nil, "", errors.New("it does not begin with the name of a metric")
	}
	rest, open := strings.CutPrefix(strings.TrimSpace(s[len(name):]), "{")
	for open {
		if after, closed := strings.CutPrefix(strings.TrimSpace(rest), "}"); closed {
			return name, labels, strings.TrimSpace(after), nil
		}
		m := labelPair.FindStringSubmatch(rest)
		if m == nil {
			return "", nil, "", fmt.Errorf(`expected LABEL="VALUE" and a comma or closing brace at %.32q`, rest)
		}
		value, err := strconv.Unquote(m[3])
		if err != nil {
			return "", nil, "", fmt.Errorf("the value of the label %.64s has an invalid escape sequence", m[1])
		}
		labels, rest, open = append(labels, label{m[1], m[2], value}), rest[len(m[0]):], m[4] == ","
	}
	return name, labels, strings.TrimSpace(rest), nil
}

// labelValue returns "" for a missing label, as Prometheus does.
func labelValue(labels []label, name string) string {
	for _, l := range labels {
		if l.name == name {
			return l.value
		}
	}
	return ""
}

// selector selects series of one metric, like an instant vector selector in PromQL.
type selector struct {
	name     string
	matchers []matcher
}

type matcher struct {
	label   string
	pattern *regexp.Regexp
	negated bool
}

func cutSelector(s string) (selector, string, error) {
	name, labels, rest, err := cutSeries(strings.TrimSpace(s))
	sel := selector{name: name}
	for _, l := range labels {
		if !strings.HasSuffix(l.operator, "~") {
			l.value = regexp.QuoteMeta(l.value)
		}
		pattern, err := regexp.Compile("^(?s:" + l.value + ")$")
		if err != nil {
			return selector{}, "", fmt.Errorf("label %s: %w", l.name, err)
		}
		sel.matchers = append(sel.matchers, matcher{l.name, pattern, l.operator[0] == '!'})
	}
	return sel, rest, err
}

func (s selector) matches(labels []label) bool {
	for _, m := range s.matchers {
		if m.pattern.MatchString(labelValue(labels, m.label)) == m.negated {
			return false
		}
	}
	return true
}

// LoadMetric selects the series whose sum is an engine's load.
type LoadMetric struct {
	selector
	full float64 // the sum at full load; per second for a counter
}

// ParseLoadMetric reads "SELECTOR / FULL", such as `requests_in_flight{job="a"} / 200`.
func ParseLoadMetric(s string) (LoadMetric, error) {
	sel, rest, err := cutSelector(s)
	number, divided := strings.CutPrefix(rest, "/")
	full, notNumber := strconv.ParseFloat(strings.TrimSpace(number), 64)
	if err == nil && (!divided || notNumber != nil || !(full > 0) || math.IsInf(full, 0)) {
		err = errors.New("the selector must be followed by a slash and a positive number, and functions are not supported")
	}
	if err != nil {
		return LoadMetric{}, fmt.Errorf(`%.64q: %w; write a metric and its value at full load, such as requests_in_flight{job="a"} / 200`, s, err)
	}
	return LoadMetric{sel, full}, nil
}

// DocumentsMetric selects the series that name an engine's documents.
type DocumentsMetric struct {
	selector
	label string
}

// ParseDocumentsMetric reads "SELECTOR by LABEL", such as "document_bytes by name".
func ParseDocumentsMetric(s string) (DocumentsMetric, error) {
	sel, rest, err := cutSelector(s)
	words := strings.Fields(strings.NewReplacer("(", " ", ")", " ").Replace(rest)) // PromQL users write "by (name)"
	if err == nil && (len(words) != 2 || words[0] != "by" || !labelName.MatchString(words[1])) {
		err = errors.New(`the selector must be followed by the word "by" and one label`)
	}
	if err != nil {
		return DocumentsMetric{}, fmt.Errorf("%.64q: %w; write a metric and the label that names documents, such as document_bytes by name", s, err)
	}
	return DocumentsMetric{sel, words[1]}, nil
}

// CheckMetricsPath returns an error unless s is a path on the engine, optionally with a query.
func CheckMetricsPath(s string) error {
	if !validTarget(s) || strings.HasPrefix(s, "//") {
		return fmt.Errorf("%.64q: write a path such as /metrics, without spaces; the page is always read from the engine's own address", s)
	}
	return nil
}
