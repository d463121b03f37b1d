package engine

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strings"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

var (
	metricName      = regexp.MustCompile(`^[a-zA-Z_:][a-zA-Z0-9_:]*`)
	loadSyntax      = regexp.MustCompile(`^\s*([a-zA-Z_:][\w:]*\s*(?:\{.*\})?)\s*/\s*(\S+)\s*$`)
	documentsSyntax = regexp.MustCompile(`^\s*([a-zA-Z_:][\w:]*\s*(?:\{.*\})?)\s+by[\s(]+([a-zA-Z_]\w*)[\s)]*$`) // PromQL has "by (name)"
)

// series is one line of a Prometheus page. A selector has the same syntax, and selects the series that have all of its labels.
type series struct {
	name   string
	labels map[string]string
	value  float64
}

// parseSeries reads lines in Prometheus's text format that belong to one metric and contain no comments.
func parseSeries(lines string) ([]series, error) {
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(lines))
	if bad, ok := errors.AsType[expfmt.ParseError](err); ok {
		return nil, fmt.Errorf("%.200s", bad.Msg) // the line number would not be that of the page
	}
	var all []series
	for name, family := range families {
		for _, m := range family.GetMetric() {
			s := series{name, map[string]string{}, m.GetUntyped().GetValue()}
			for _, l := range m.GetLabel() {
				s.labels[l.GetName()] = l.GetValue()
			}
			all = append(all, s)
		}
	}
	return all, err
}

// selects reports whether other has the labels of s. A missing label is empty, as in Prometheus.
func (s series) selects(other series) bool {
	for name, value := range s.labels {
		if other.labels[name] != value {
			return false
		}
	}
	return true
}

// LoadMetric selects the series whose sum is an engine's load.
type LoadMetric struct {
	series // its value is the sum at full load; per second for a counter
}

// ParseLoadMetric reads "SELECTOR / FULL", such as `requests_in_flight{job="a"} / 200`.
func ParseLoadMetric(s string) (LoadMetric, error) {
	if m := loadSyntax.FindStringSubmatch(s); m != nil {
		if all, _ := parseSeries(m[1] + " " + m[2] + "\n"); len(all) == 1 && all[0].value > 0 && !math.IsInf(all[0].value, 0) {
			return LoadMetric{all[0]}, nil
		}
	}
	return LoadMetric{}, fmt.Errorf(`%.64q: write a metric, a slash and its positive value at full load, such as requests_in_flight{job="a"} / 200; `+
		"functions and label matchers other than = are not supported", s)
}

// DocumentsMetric selects the series that name an engine's documents.
type DocumentsMetric struct {
	series
	label string
}

// ParseDocumentsMetric reads "SELECTOR by LABEL", such as "document_bytes by name".
func ParseDocumentsMetric(s string) (DocumentsMetric, error) {
	if m := documentsSyntax.FindStringSubmatch(s); m != nil {
		if all, _ := parseSeries(m[1] + " 0\n"); len(all) == 1 {
			return DocumentsMetric{all[0], m[2]}, nil
		}
	}
	return DocumentsMetric{}, fmt.Errorf(`%.64q: write a metric, the word "by" and the label that names documents, such as document_bytes by name`, s)
}

// CheckMetricsPath returns an error unless s is a path on the engine, optionally with a query.
func CheckMetricsPath(s string) error {
	if !validTarget(s) || strings.HasPrefix(s, "//") {
		return fmt.Errorf("%.64q: write a path such as /metrics, without spaces; the page is always read from the engine's own address", s)
	}
	return nil
}
