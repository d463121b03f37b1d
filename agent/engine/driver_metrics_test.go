package engine

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestLoadIsComputedFromPrometheusPages(t *testing.T) {
	for name, tc := range map[string]struct {
		metric string
		pages  []string // ten seconds apart
		want   int
		err    string
	}{
		"sum of matches": {`busy{job="a", kind=""} / 10`, []string{"busy{job=\"a\"} 1\nbusy{other=\"y\",job=\"a\",} 2 1700000000\n" +
			"busy{job=\"a\",kind=\"x\"} 4\nbusy{job=\"ab\"} 4\nbusy_too{job=\"a\"} 4\n"}, 300, ""},
		"escapes":            {`busy{a="}/\"\\"} / 0.5`, []string{`busy{a="}/\"\\"} 2.5e-1`}, 500, ""},
		"mistakes elsewhere": {"busy / 10", []string{"{A}0\r\n# HELP x a\r\n# HELP x b\r\n# TYPE busy gauge\r\n# TYPE busy gauge\r\nbusy\t4 \r\n# EOF"}, 400, ""},
		"above full load":    {"busy / 10", []string{"busy 1e308\nbusy{a=\"b\"} 1e308"}, 1000, ""},
		"negative":           {"busy / 10", []string{"busy -1"}, 0, ""},
		"smoothed":           {"busy / 10", []string{"busy 0", "busy 1000"}, 632, ""},
		"gauge named total":  {"busy_total / 10", []string{"# TYPE busy_total gauge\nbusy_total 5"}, 500, ""},

		"untyped count": {"busy_count / 10", []string{"busy_count 5"}, 500, ""},

		"counter at first":  {"n_total / 10", []string{"n_total 5000"}, -1, ""},
		"counter":           {"n / 10", []string{"# TYPE n counter\nn 5000", "# TYPE n counter\nn 5020"}, 200, ""},
		"OpenMetrics":       {"n_total / 10", []string{"# TYPE n counter\nn_total 0", "# TYPE n counter\nn_total 20 # {id=\"a\"} 1"}, 200, ""},
		"histogram":         {"t_sum / 1", []string{"# TYPE t histogram\nt_sum 90", "# TYPE t histogram\nt_sum 95"}, 500, ""},
		"reset":             {"n_total / 10", []string{"n_total 5000", "n_total 10", "n_total 30"}, 200, ""},
		"one series resets": {"n_total / 10", []string{"n_total{w=\"1\"} 900\nn_total{w=\"2\"} 0", "n_total{w=\"1\"} 0\nn_total{w=\"2\"} 20"}, 200, ""},
		"a series appears":  {"n_total / 10", []string{"n_total{w=\"1\"} 0", "n_total{w=\"1\"} 20\nn_total{w=\"2\"} 9000"}, 200, ""},

		"missing":    {"busy / 10", []string{"busy 1", "# TYPE busy gauge\n"}, -1, "no series of busy"},
		"start page": {"busy / 10", []string{"<html>busy 1</html>"}, -1, "engine.metrics_path"},
		"NaN":        {"busy / 10", []string{"busy NaN"}, -1, "not a finite number"},
		"infinite":   {"busy / 10", []string{"busy +Inf"}, -1, "not a finite number"},
		"comma":      {"busy / 10", []string{"busy 1,5"}, -1, `"1,5"`},
		"cut off":    {"busy / 10", []string{`busy{a="`}, -1, "malformed"},
	} {
		d := newMetricsDriver(nil, DriverSettings{LoadMetric: tc.metric})
		var r *Report
		err := d.invalid
		for i := 0; i < len(tc.pages) && d.invalid == nil; i++ {
			r, err = d.report(tc.pages[i], start.Add(time.Duration(i)*10*time.Second))
		}
		if r.Permille() != tc.want || r.Keys(1) != nil || (err == nil) != (tc.err == "") || !strings.Contains(fmt.Sprint(err), tc.err) {
			t.Errorf("%s: load %d with error %v, want %d with %q", name, r.Permille(), err, tc.want, tc.err)
		}
	}
}

func TestDocumentsAreReadFromPrometheusPages(t *testing.T) {
	many := ""
	for i := range MaxReportDocuments + 9 {
		many += fmt.Sprintf("doc{name=\"d%d\"} %d\n", i, i)
	}
	for page, want := range map[string][]string{
		"doc{name=\"b\"} 1\ndoc{name=\"ü\",x=\"1\"} 1\ndoc{name=\"ü\"} 1\ndoc{name=\"a\"} 0": {"b", "ü"},
		"doc{name=\"a\\nb\"} 1": {}, "# TYPE doc gauge": {}, many: {"d519", "d520"}, "": nil, "doc{title=\"a\"} 1": nil,
	} {
		d := newMetricsDriver(nil, DriverSettings{LoadMetric: "busy / 2", DocumentsMetric: "doc by (name)"})
		r, err := d.report("busy 1\n"+page, start)
		keys := r.Keys(2)
		if !slices.Equal(keys, want) || (keys == nil) != (want == nil) || (err != nil) != (want == nil) ||
			r.Permille() != 500 || len(r.Documents) > MaxReportDocuments {
			t.Errorf("report(%.40q) has the documents %#v and the load %d, %v; want %#v and 500", page, keys, r.Permille(), err, want)
		}
	}
}

func TestMetricsDriverRejectsHugeSlowOrRedirectedPages(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	testkit.OK(t, os.WriteFile(secret, []byte("correct-horse-battery"), 0o600))
	synctest.Test(t, func(t *testing.T) {
		mux := http.NewServeMux()
		mux.Handle("/metrics", body("text/plain", strings.Repeat("other 1\n", maxBody)+"busy 1\n"))
		mux.Handle("/huge", body("text/plain", "busy 1\n"+strings.Repeat("#", maxMetricsPage)))
		mux.Handle("/moved", http.RedirectHandler("/metrics", http.StatusTemporaryRedirect))
		mux.HandleFunc("/slow", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		f := newFakeEngine(t)
		f.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Authorization") != "" {
				t.Errorf("the request for %s has the secret, want no Authorization header", r.URL)
			}
			mux.ServeHTTP(w, r)
		}))
		defer f.stop()
		e := f.engine(func(c *Config) { c.API.SecretFile = secret })
		for path, want := range map[string]string{
			"": "", "/huge": "larger than 4 MiB", "/moved": "status 307", "/slow": "timed out waiting for a response",
		} {
			e.SetDriver(DriverSettings{Driver: DriverMetrics, MetricsPath: path, LoadMetric: "busy / 4"})
			e.probe(t.Context())
			if s := e.Status(); !mentions(s.ReportErr, want) || (s.Report.Permille() == 250) != (want == "") {
				t.Errorf("path %q: the load is %d with the error %q, want the error %q or else 250",
					path, s.Report.Permille(), s.ReportErr, want)
			}
		}
	})
}

func TestLoadReportIsDroppedWhenEngineDies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		f.serve(body("text/plain", "busy 4\n"))
		e := f.engine(nil)
		e.SetDriver(DriverSettings{Driver: DriverMetrics, LoadMetric: "busy / 4"})
		defer run(t, e)()
		time.Sleep(5 * time.Second)
		if load := e.Status().Report.Permille(); load != 1000 {
			t.Errorf("the running engine's load is %d, want 1000", load)
		}
		f.stop()
		time.Sleep(time.Minute)
		if r := e.Status().Report; r != nil {
			t.Errorf("the dead engine's load is %d, want no report", r.Permille())
		}
	})
}

func TestInvalidMetricSettingsAreRejected(t *testing.T) {
	for _, s := range []string{
		"", "busy", "busy 2", "busy / 0", "busy / -1", "busy / NaN", "busy / Inf", "busy / 1,5", "busy / other",
		"sum(busy) / 2", "busy[1m] / 2",
		"busy{a=b} / 2", "busy{a='b'} / 2", `busy{a="b" / 2`, `busy{a=~"("} / 2`, `busy{a="\q"} / 2`, `{a="b"} / 2`,
		`busy{a!="b"} / 2`, `busy{a=~"b"} / 2`, "busy 1\n{A} / 2",
	} {
		if _, err := ParseLoadMetric(s); err == nil || !strings.Contains(err.Error(), "such as") {
			t.Errorf("ParseLoadMetric(%q) = %v, want an error with an example", s, err)
		}
	}
	for _, s := range []string{"doc", "doc by", "doc by a,b", "doc of a", "by name"} {
		if _, err := ParseDocumentsMetric(s); err == nil {
			t.Errorf("ParseDocumentsMetric(%q) succeeded, want an error", s)
		}
	}
	for _, s := range []string{"metrics", "http://other.example/metrics", "//other.example/", "/a b", "/a\r\nX: y"} {
		if CheckMetricsPath(s) == nil {
			t.Errorf("CheckMetricsPath(%q) succeeded, want an error", s)
		}
	}
}

func FuzzSelector(f *testing.F) {
	f.Add(`busy{job="a",b=""} / 200`, "doc by name", "# TYPE busy counter\nbusy{job=\"a\"} 1\ndoc{name=\"a\"} 5")
	f.Add(`busy/1e-300`, `doc{a="\""} by (name)`, "busy 1e308\ndoc{name=\"a\",} 1e300")
	f.Fuzz(func(t *testing.T, load, documents, page string) {
		d := newMetricsDriver(nil, DriverSettings{LoadMetric: load, DocumentsMetric: documents})
		for i := 0; i < 2 && d.invalid == nil; i++ {
			r, _ := d.report(page, start.Add(time.Duration(i)*time.Second))
			if p := r.Permille(); p < -1 || p > 1000 {
				t.Errorf("the load is %d, want -1 to 1000", p)
			}
			for _, key := range r.Keys(MaxReportDocuments) {
				if err := checkKey(key); err != nil {
					t.Error(err)
				}
			}
		}
	})
}
