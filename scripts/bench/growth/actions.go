//go:build linux

package growth

import (
	"context"
	"errors"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// action is one row of the table.
type action struct {
	name string
	do   func(context.Context) error
	undo func(context.Context) error // may be nil; it is not timed
}

// leastCost returns the cost of the cheapest of several runs. One run is enough if its cost is negligible.
func (s *site) leastCost(ctx context.Context, a action) (least cost, _ error) {
	for i := range runs {
		before, beforeErr := s.used(ctx)
		err := a.do(ctx)
		after, afterErr := s.used(ctx)
		if err == nil && a.undo != nil {
			err = a.undo(ctx)
		}
		if err := errors.Join(beforeErr, err, afterErr); err != nil {
			return least, err
		}

		if c := (cost{after.agent - before.agent, after.command - before.command}); i == 0 || c.total() < least.total() {
			least = c
		}
		if least.total() < negligible {
			break
		}
	}
	return least, nil
}

// used returns the CPU time of the agent, and of all commands that have exited.
func (s *site) used(ctx context.Context) (cost, error) {
	var children syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_CHILDREN, &children); err != nil {
		return cost{}, err
	}

	agent, err := cluster.CPUTime(ctx, s.agent.PID())
	return cost{agent, time.Duration(children.Utime.Nano() + children.Stime.Nano())}, err
}

// idleShare returns the percentage of a core that the agent uses without requests.
func (s *site) idleShare(ctx context.Context) (float64, error) {
	const watched = 20 * time.Second
	if err := cadence.Sleep(ctx, 5*time.Second); err != nil {
		return 0, err
	}

	before, beforeErr := s.used(ctx)
	err := cadence.Sleep(ctx, watched)
	after, afterErr := s.used(ctx)
	return 100 * float64(after.agent-before.agent) / float64(watched), errors.Join(beforeErr, err, afterErr)
}

func (s *site) command(line string) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := s.usher(ctx, line)
		return err
	}
}

var (
	commandHeading = regexp.MustCompile(`(?m)^## usher (.+)$`)

	// notReading matches the commands that change something, keep running, or need no agent or more than this one.
	notReading = regexp.MustCompile(`\b(add|set|unset|remove|create|revoke|apply|import|rotate|renew|rename|use|password|sign-out|` +
		`disable|enable|drain|restart|activate|standby|reload|acknowledge|silence|move|close|assign|release|run|cancel|pause|resume|` +
		`confirm|clean|backup|restore|prepare|put|copy|watch|keygen|sign|check|inspect|metadata)$|` +
		`^(demo|init|join|agent|validate|edge|service|leave|console|login|logout|import|recover|completion|app|debug)\b( |$)|` +
		`^(engine|warning test|provider test|document log|token show|snapshot save|snapshot key show)$`)
)

// readingCommands returns an action for each of the program's commands that notReading does not match. A new one is thus timed, or
// fails until it has its arguments here.
func (s *site) readingCommands(ctx context.Context) (all []action, _ error) {
	reference, err := s.usher(ctx, "docs")
	if err != nil {
		return nil, err
	}
	first, err := s.agent.Client.Sessions(ctx, api.SessionFilter{}, api.Page(1, ""))
	if err != nil || len(first.Items) == 0 {
		return nil, errors.Join(err, errors.New("no session was found"))
	}

	node, last := s.agent.Name, s.lastTask()
	arguments := map[string]string{
		"node show": node, "node log": node, "node doctor": node, "setting get": "session.max_life", "application show": "app0",
		"session show": first.Items[0].ID, "document show": "doc0", "rule show": "rule0", "rule test": "rule0", "provider show": "provider0",
		"grant show": "grant0", "task show": last, "task next": "task0", "task explain": last, "task output": last,
		"library show": "library0", "library status": "library0", "file list": "library0/folder0",
		"file history": "library0/folder0/file0.txt", "file get": "library0/folder0/file0.txt -", "route explain": "--document doc0",
	}

	for _, m := range commandHeading.FindAllStringSubmatch(reference, -1) {
		name := m[1]
		if notReading.MatchString(name) {
			continue
		}

		do := s.command("--timeout 5m " + name + " " + arguments[name])
		if strings.HasSuffix(name, "doctor") { // Its exit code judges the machine.
			do = func(ctx context.Context) error {
				_, err := s.agent.Usher(ctx, strings.Fields(name+" "+arguments[name])...)
				return err
			}
		}
		all = append(all, action{name: reading + name, do: do})
	}
	return all, nil
}

// changes returns a small change of each kind.
func (s *site) changes() (all []action) {
	file, last := filepath.Join(s.dir, "files", "file0.txt"), s.lastTask()
	for _, c := range [][3]string{
		{"grant add", "new --application app0 --document new --to user:new", "grant remove new --yes"},
		{"grant remove", "grant1 --yes", "grant add grant1 --application app1 --document doc1 --to user:user1"},
		{"rule add", "new --resource new --condition true", "rule remove new --yes"},
		{"user set", "user0 --group new", "user set user0 --group group0"},
		{"user remove", "user2 --keep-access --yes", s.addUser(2)},
		{"application set", "app0 --host new.example", "application set app0 --host app0.example"},
		{"setting set", "session.max_life 11h", "setting unset session.max_life"},
		{"task add", "new --url " + s.hook.URL + " --trigger after\t" + last, "task remove new --yes"},
		{"task set", "task50 --attempts 2", "task set task50 --attempts 3"},
		{"task pause", "task0", "task resume task0"},
		{"task run", last + " --wait", ""},
		{"license assign", "new", "license release new --yes"},
		{"catalogue set", "doc0 --title new", "catalogue set doc0 --title old"},
		{"file put", file + " library0/new.txt", "file remove library0/new.txt --yes"},
		{"token create", "new --role viewer", ""},
		{"secret set", "new --file " + filepath.Join(s.dir, "secret"), "secret remove new --yes"},
		{"node set", s.agent.Name + " --add-tag new", "node set " + s.agent.Name + " --remove-tag new"},
		{"node drain", s.agent.Name + " --deadline 1h --detach --yes", "node activate " + s.agent.Name},
	} {
		a := action{name: change + c[0], do: s.command(c[0] + " " + c[1])}
		if c[2] != "" {
			a.undo = s.command(c[2])
		}
		all = append(all, a)
	}
	return all
}
