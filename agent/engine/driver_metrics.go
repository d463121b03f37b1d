package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/ushercluster/usher/agent/base/hint"
)

const maxMetricsPage = 4 << 20

// metricsDriver reads the load from a Prometheus page on the engine. It reloads through the engine API.
type metricsDriver struct {
	usherDriver
	path      string
	metric    LoadMetric
	documents DocumentsMetric // its name is empty if there is none
	invalid   error           // why the settings cannot be used

	counters  map[string]float64 // values from the previous scrape, by series
	countedAt time.Time
	load      average
}

func newMetricsDriver(e *Engine, s DriverSettings) *metricsDriver {
	d := &metricsDriver{usherDriver: usherDriver{e}, path: cmp.Or(s.MetricsPath, "/metrics")}
	var badLoad, badDocuments error
	if d.metric, badLoad = ParseLoadMetric(s.LoadMetric); s.LoadMetric == "" {
		badLoad = hint.With(errors.New("engine.driver is metrics, but engine.load_metric is empty"),
			"set it to a value such as requests_in_flight / 200")
	}
	if s.DocumentsMetric != "" {
		d.documents, badDocuments = ParseDocumentsMetric(s.DocumentsMetric)
	}
	d.invalid = cmp.Or(badLoad, badDocuments, CheckMetricsPath(d.path))
	return d
}

func (d *metricsDriver) Load(ctx context.Context) (*Report, error) {
	if d.invalid != nil {
		return nil, d.invalid
	}
	// The engine API's secret is not sent, because a cluster setting could direct it to any handler of the engine.
	res, err := d.engine.roundTrip(ctx, request{
		method: http.MethodGet, target: d.path, accept: "text/plain;version=0.0.4", limit: maxMetricsPage,
	})
	switch {
	case err != nil:
		return nil, fmt.Errorf("GET %s: %w", d.path, contextCause(ctx, err))
	case res.status != http.StatusOK:
		return nil, hint.With(fmt.Errorf("GET %s returned status %d", d.path, res.status),
			"set engine.metrics_path to a page that needs no sign-in and no redirect")
	case res.truncated:
		return nil, hint.With(fmt.Errorf("the page %s is larger than %d MiB", d.path, maxMetricsPage>>20),
			"set engine.metrics_path to a smaller one")
	}
	return d.report(strings.TrimPrefix(string(res.body), "\uFEFF"), d.engine.now())
}

// report evaluates a page. The first report of a counter has no load, because a rate needs two pages.
func (d *metricsDriver) report(page string, now time.Time) (*Report, error) {
	samples, kind, err := d.metric.find(page)
	if err == nil && len(samples) == 0 {
		err = fmt.Errorf("no series of %s matches", d.metric.name)
	}
	if err != nil {
		return nil, hint.With(fmt.Errorf("page %s: %w", d.path, err), "check engine.load_metric and engine.metrics_path")
	}
	r := &Report{Version: 1, Driver: DriverMetrics}
	if value, ok := d.value(samples, kind == kindCounter, now); ok {
		r.LoadPermille = d.load.add(now, min(max(value/d.metric.value, 0), 1))
	}
	if d.documents.name != "" {
		if r.Documents, err = d.documents.list(page); err != nil {
			err = hint.With(fmt.Errorf("page %s: %w", d.path, err), "check engine.documents_metric")
		}
	}
	return r, err
}

// value returns the sum of gauges, or the sum of the rates of counters.
func (d *metricsDriver) value(samples []series, counter bool, now time.Time) (sum float64, ok bool) {
	before, elapsed := d.counters, now.Sub(d.countedAt).Seconds()
	d.counters, d.countedAt = map[string]float64{}, now
	for _, s := range samples {
		if !counter {
			sum, ok = sum+s.value, true
			continue
		}
		key := fmt.Sprint(s.labels)
		d.counters[key] = s.value
		// A series that is new or has been reset has no rate until the next page.
		if last, known := before[key]; known && s.value >= last && elapsed > 0 {
			sum, ok = sum+(s.value-last)/elapsed, true
		}
	}
	return sum, ok
}

// list returns the documents whose value is positive, sorted by key. If there are too many, it keeps the largest.
func (m DocumentsMetric) list(page string) ([]DocumentReport, error) {
	samples, kind, err := m.find(page)
	if err != nil {
		return nil, err
	}
	// Only an undeclared metric is an error. A declared one without series means that no document is loaded.
	if len(samples) == 0 && kind == "" {
		return nil, fmt.Errorf("no series of %s matches", m.name)
	}
	sizes := map[string]float64{}
	for _, s := range samples {
		if key := s.labels[m.label]; key == "" {
			return nil, fmt.Errorf("a series of %s has no label %s", m.name, m.label)
		} else if s.value > 0 && checkKey(key) == nil {
			sizes[key] += s.value
		}
	}
	keys := slices.SortedFunc(maps.Keys(sizes), func(a, b string) int { return cmp.Or(cmp.Compare(sizes[b], sizes[a]), cmp.Compare(a, b)) })
	keys = keys[:min(len(keys), MaxReportDocuments)]
	slices.Sort(keys)
	documents := make([]DocumentReport, len(keys))
	for i, key := range keys {
		documents[i] = DocumentReport{Key: key, Bytes: int64(min(sizes[key], 1<<62))}
	}
	return documents, nil
}

const kindCounter = "counter"

// find returns the series of a page that s selects, and the metric's type if it is known. The parser gets only the lines
// of this metric, because it would reject the whole page for a mistake in any other.
func (s series) find(page string) (found []series, kind string, err error) {
	var lines strings.Builder
	types := map[string]string{}
	for line := range strings.Lines(page) {
		line = strings.TrimSpace(line)
		if declaration, ok := strings.CutPrefix(line, "# TYPE "); ok {
			name, declared, _ := strings.Cut(declaration, " ")
			types[name] = declared
		} else if strings.HasPrefix(line, s.name) && metricName.FindString(line) == s.name {
			line, _, _ = strings.Cut(line, " # {") // Remove an OpenMetrics exemplar.
			lines.WriteString(line + "\n")
		}
	}
	all, err := parseSeries(lines.String())
	if err != nil {
		return nil, "", fmt.Errorf("a line of %s is malformed: %w", s.name, err)
	}
	found = slices.DeleteFunc(all, func(other series) bool { return !s.selects(other) })
	if slices.ContainsFunc(found, func(f series) bool { return math.IsNaN(f.value) || math.IsInf(f.value, 0) }) {
		return nil, "", fmt.Errorf("a value of %s is not a finite number", s.name)
	}
	kind = types[s.name]
	family := types[s.name[:max(strings.LastIndexByte(s.name, '_'), 0)]] // NAME_sum and NAME_count are declared as NAME
	part := strings.HasSuffix(s.name, "_sum") || strings.HasSuffix(s.name, "_count") || strings.HasSuffix(s.name, "_bucket")
	cumulative := strings.HasSuffix(s.name, "_total") || part && (family == "histogram" || family == "summary")
	if kind != "gauge" && len(found) > 0 && cumulative {
		kind = kindCounter
	}
	return found, kind, nil
}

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
		return nil, fmt.Errorf("%.200s", bad.Msg) // Leave out the line number, which is not that of the engine's page.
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
	series // The series' value is the sum that means full load. For a counter, it is a rate per second.
}

// ParseLoadMetric reads "SELECTOR / FULL", such as `requests_in_flight{job="a"} / 200`.
func ParseLoadMetric(s string) (LoadMetric, error) {
	if m := loadSyntax.FindStringSubmatch(s); m != nil {
		if all, _ := parseSeries(m[1] + " " + m[2] + "\n"); len(all) == 1 && all[0].value > 0 && !math.IsInf(all[0].value, 0) {
			return LoadMetric{all[0]}, nil
		}
	}
	return LoadMetric{}, fmt.Errorf(`%.64q: write a metric, a slash and its positive value at full load, `+
		`such as requests_in_flight{job="a"} / 200; functions and label matchers other than = are not supported`, s)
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
	return DocumentsMetric{}, fmt.Errorf(`%.64q: write a metric, the word "by" and the label that names documents, `+
		`such as document_bytes by name`, s)
}

// CheckMetricsPath returns an error unless s is a path on the engine, optionally with a query.
func CheckMetricsPath(s string) error {
	if !validTarget(s) || strings.HasPrefix(s, "//") {
		return fmt.Errorf("%.64q: write a path such as /metrics, without spaces; the page is always read from the engine's own address", s)
	}
	return nil
}
