package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestParseFlagAcceptsEngineURLsAndExplainsErrors(t *testing.T) {
	type want struct {
		Name, URL string
		Builtin   bool
	}
	tests := map[string]struct {
		in      string
		want    want
		wantErr string
	}{
		"url":                {in: "http://127.0.0.1:3838", want: want{"127-0-0-1-3838", "http://127.0.0.1:3838", false}},
		"named":              {in: "shiny=http://127.0.0.1:3838/", want: want{"shiny", "http://127.0.0.1:3838", false}},
		"default port":       {in: "http://localhost", want: want{"localhost-80", "http://localhost:80", false}},
		"https port":         {in: "https://bi.example.com", want: want{"bi-example-com-443", "https://bi.example.com:443", false}},
		"upper case":         {in: "http://BI_1.Example:8080", want: want{"bi-1-example-8080", "http://BI_1.Example:8080", false}},
		"ipv6":               {in: "http://[::1]:3838", want: want{"1-3838", "http://[::1]:3838", false}},
		"ipv6 any":           {in: "http://[::]:3838", want: want{"host-3838", "http://[::]:3838", false}},
		"long host":          {in: "http://" + strings.Repeat("a", 80) + ":80", want: want{strings.Repeat("a", 60) + "-80", "http://" + strings.Repeat("a", 80) + ":80", false}},
		"builtin":            {in: "builtin", want: want{"builtin", "", true}},
		"named builtin":      {in: "demo=builtin", want: want{"demo", "", true}},
		"equals in query":    {in: "http://h:1/?a=b", wantErr: "not contain a query or fragment"},
		"empty":              {in: "", wantErr: "give a URL"},
		"empty url":          {in: "a=", wantErr: "give a URL"},
		"empty name":         {in: "=http://h:1", wantErr: `name ""`},
		"bad name":           {in: "My_Engine=http://h:1", wantErr: `name "My_Engine"`},
		"no scheme":          {in: "127.0.0.1:3838", wantErr: "did you mean http://127.0.0.1:3838"},
		"other scheme":       {in: "ftp://h:1", wantErr: `scheme "ftp"`},
		"no host":            {in: "http://:80", wantErr: "has no host"},
		"path":               {in: "http://h:1/app", wantErr: `URL path "/app"`},
		"fragment":           {in: "http://h:1#x", wantErr: "not contain a query or fragment"},
		"password":           {in: "http://u:p@h:1", wantErr: "user or password"},
		"port zero":          {in: "http://h:0", wantErr: `port "0"`},
		"port too large":     {in: "http://h:70000", wantErr: `port "70000"`},
		"too long":           {in: strings.Repeat("x", 3000), wantErr: "longer than"},
		"control characters": {in: "http://h\n:1", wantErr: "engine"},
		"none is not for us": {in: "none", wantErr: "no scheme"},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			cfg, err := ParseFlag(tc.in)
			if tc.wantErr != "" {
				if err == nil {
					t.Fatalf("ParseFlag(%q) = %+v, want an error", tc.in, cfg)
				}
				if !strings.Contains(err.Error(), tc.wantErr) {
					t.Fatalf("ParseFlag(%q) = %q, want an error with %q", tc.in, err, tc.wantErr)
				}
				return
			}
			testkit.OK(t, err)
			got := want{Name: cfg.Name, Builtin: cfg.Builtin}
			if cfg.URL != nil {
				got.URL = cfg.URL.String()
			}
			if diff := cmp.Diff(tc.want, got); diff != "" {
				t.Errorf("ParseFlag(%q) (-want +got):\n%s", tc.in, diff)
			}
		})
	}
}

func FuzzParseFlag(f *testing.F) {
	for _, s := range []string{"builtin", "a=builtin", "http://h:1", "a=https://[::1]:2/", "http://%41:1", "http://h:1?x=y"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		cfg, err := ParseFlag(s)
		if err != nil {
			return
		}
		if !peer.ValidName(cfg.Name) {
			t.Errorf("ParseFlag(%q) gives the name %q, want a valid one", s, cfg.Name)
		}
		if cfg.Builtin != (cfg.URL == nil) {
			t.Errorf("ParseFlag(%q) gives Builtin %v and the URL %v, want exactly one of them", s, cfg.Builtin, cfg.URL)
		}
		if cfg.URL == nil {
			return
		}
		if _, err := cfg.normalize(); err != nil {
			t.Errorf("normalize after ParseFlag(%q) = %v, want no error", s, err)
		}
		again, err := ParseFlag(cfg.Name + "=" + cfg.URL.String())
		if err != nil || again.Name != cfg.Name || again.URL.String() != cfg.URL.String() {
			t.Errorf("parsing the result of ParseFlag(%q) again = %+v, %v; want %+v", s, again, err, cfg)
		}
	})
}

func TestInvalidEngineConfigIsRejected(t *testing.T) {
	good := func() Config {
		cfg, err := ParseFlag("shiny=http://127.0.0.1:3838")
		testkit.OK(t, err)
		return cfg
	}
	tests := map[string]struct {
		change func(*Config)
		want   string
	}{
		"no url":          {func(c *Config) { c.URL = nil }, "no URL"},
		"name":            {func(c *Config) { c.Name = "a/b" }, "engine name"},
		"host header":     {func(c *Config) { c.HostHeader = "a\r\nX:y" }, "host header"},
		"probe path":      {func(c *Config) { c.Health.Path = "/a b" }, "path"},
		"probe injection": {func(c *Config) { c.Health.Path = "/ HTTP/1.1\r\nX: y" }, "path"},
		"probe kind":      {func(c *Config) { c.Health.Kind = "udp" }, "kind"},
		"probe status":    {func(c *Config) { c.Health.Status = 42 }, "status"},
		"prefix":          {func(c *Config) { c.API.Prefix = "/x" }, "prefix"},
		"max sessions":    {func(c *Config) { c.MaxSessions = -1 }, "max sessions"},
	}
	if _, err := good().normalize(); err != nil {
		t.Fatalf("normalize of the valid configuration = %v, want no error", err)
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			cfg := good()
			tc.change(&cfg)
			if _, err := cfg.normalize(); err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("normalize = %v, want an error with %q", err, tc.want)
			}
		})
	}
}

func TestTimingRejectsOutOfRangeValues(t *testing.T) {
	testkit.OK(t, DefaultTiming().Validate())
	for _, change := range []func(*Timing){
		func(t *Timing) { t.Interval = 0 }, func(t *Timing) { t.Timeout = 0 }, func(t *Timing) { t.FailThreshold = 0 },
		func(t *Timing) { t.PassThreshold = 0 }, func(t *Timing) { t.FailAfter = -1 },
	} {
		tm := DefaultTiming()
		change(&tm)
		if tm.Validate() == nil {
			t.Errorf("Validate(%+v) succeeded, want an error", tm)
		}
	}
}

func TestJitterVariesIntervalByTenPercent(t *testing.T) {
	for _, tc := range []struct {
		r    float64
		want time.Duration
	}{{0, 900 * time.Millisecond}, {0.5, time.Second}, {0.999, 1099800 * time.Microsecond}} {
		if got := jitter(time.Second, tc.r); got != tc.want {
			t.Errorf("jitter(1s, %v) = %v, want %v", tc.r, got, tc.want)
		}
	}
}

func ExampleParseFlag() {
	cfg, err := ParseFlag("shiny=http://127.0.0.1:3838")
	fmt.Println(cfg.Name, cfg.URL, err)
	// Output: shiny http://127.0.0.1:3838 <nil>
}
