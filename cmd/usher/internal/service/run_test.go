package service

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
)

// Each case is a script of actions by the agent and by Windows. The expected trace lists the changes of state, the logged events and the
// signals that the agent receives.
func TestSuperviseReportsAgentStatesToWindows(t *testing.T) {
	for name, c := range map[string]struct{ script, want string }{
		"orderly stop":           {"READY=1 stop recv wait wait wait 0", "starting running event1 stopping terminated event2 exit0"},
		"shutdown during a stop": {"stop stop recv recv 0", "starting stopping terminated event2 exit0"},
		"ready after a stop":     {"stop READY=1 0", "starting stopping event2 exit0"},
		"failed stop":            {"READY=1 stop 1", "starting running event1 stopping event3 exit1"},
		"invalid configuration":  {"78", "starting event3 exit78"},
		"no address at boot":     {"1", "starting event3 running exit1 restart"},
		"long join":              {"wait wait wait wait READY=1 78", "starting running event1 event3 exit78"},
		"responsive":             {"READY=1 wait WATCHDOG=1 wait WATCHDOG=1 wait 1", "starting running event1 event3 exit1 restart"},
		"hung":                   {"READY=1 wait wait 0", "starting running event1 event4 exit1 restart"},
		"many reloads":           {"hup hup hup hup hup stop recv recv 0", "starting stopping hangup terminated event2 exit0"},
		"many errors":            {"log 78", "starting" + strings.Repeat(" event5", 10) + " event3 exit78"},
	} {
		synctest.Test(t, func(t *testing.T) {
			if got := play(t, c.script); got != c.want {
				t.Errorf("supervise (%s):\ngot  %s\nwant %s", name, got, c.want)
			}
		})
	}
}

func play(t *testing.T, script string) string {
	t.Helper()
	trace, controls, links, exit := make(chan string, 100), make(chan os.Signal), make(chan Link), make(chan int)
	var last state
	var at time.Time
	m := manager{controls, func(s state, _ uint32) {
		if (last == starting || last == stopping) && time.Since(at) > time.Second {
			t.Errorf("no progress was reported for %s, want a report every second", time.Since(at))
		}
		if s != last {
			trace <- map[state]string{starting: "starting", running: "running", stopping: "stopping"}[s]
		}
		last, at = s, time.Now()
	}, func(id uint32, _ string) { trace <- fmt.Sprint("event", id) }}
	go func() {
		defer close(trace)
		code, restart := supervise(m, func(l Link) (int, string) { links <- l; return <-exit, "" })
		if trace <- fmt.Sprint("exit", code); restart {
			trace <- "restart"
		}
	}()
	l := <-links
	for step := range strings.FieldsSeq(script) {
		switch step {
		case "stop":
			controls <- syscall.SIGTERM
		case "hup":
			controls <- syscall.SIGHUP
		case "wait":
			time.Sleep(20 * time.Second)
		case "recv":
			if len(l.Signals) > 0 {
				trace <- (<-l.Signals).String()
			}
		case "log":
			log, _ := logs.New(l.Errors, logs.JSON, new(logs.Level), nil)
			for range 50 {
				log.Error().Msg("failed")
				synctest.Wait()
			}
		case "0", "1", "78":
			exit <- map[string]int{"1": 1, "78": 78}[step]
		default:
			l.Notify(step)
		}
		synctest.Wait()
	}
	var all []string
	for s := range trace {
		all = append(all, s)
	}
	return strings.Join(all, " ")
}
