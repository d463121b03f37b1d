//go:build linux

package apps

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/bench/framework"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

const (
	host   = "apps.example"
	within = 5 * time.Minute // a guard against a step that never ends
)

var errRejected = errors.New("the engine rejects the app")

// target is an app as users reach it.
type target struct{ addr, path string }

// site is one agent with an engine for apps, and the apps that run directly.
type site struct {
	dir     string
	cluster *cluster.Cluster
	engine  *cluster.Process
	directs []*cluster.Process
}

// open starts the agent and the engine. The caller must call close, even after an error.
func (s *site) open(ctx context.Context, binary, nodeFile string) error {
	at, err := cluster.FreePorts(ctx, 1)
	if err != nil {
		return err
	}
	s.cluster, err = cluster.New(ctx, cluster.Config{
		Binary: binary, Dir: s.dir, Nodes: 1, Engines: []string{"apps=http://" + at[0]}, Libraries: true,
	})
	if err != nil {
		return err
	}
	config := filepath.Join(s.dir, "apps.yaml")
	s.engine = &cluster.Process{Name: "engine", Log: filepath.Join(s.dir, "engine.log"), Env: s.environment(), Args: []string{
		binary, "engine", "--apps", filepath.Join(s.agent().Libraries(), "apps"), "--listen", at[0], "--apps-config", config,
		"--state-dir", filepath.Join(s.dir, "state"),
	}}
	if err := errors.Join(os.WriteFile(config, []byte(nodeFile), 0o600), s.engine.StartAt(ctx, at[0])); err != nil {
		return err
	}
	if err := s.cluster.Gather(ctx); err != nil {
		return err
	}
	return errors.Join(s.usher(ctx, "library", "add", "apps"),
		s.usher(ctx, "application", "add", "apps", "--host", host, "--engines", "apps", "--preset", "apps"))
}

func (s *site) close(ctx context.Context) (err error) {
	for _, p := range s.directs {
		err = errors.Join(err, p.Kill(ctx))
	}
	if s.engine != nil {
		err = errors.Join(err, s.engine.Stop(ctx), s.cluster.Close())
	}
	return err
}

func (s *site) environment() []string { return []string{"HOME=" + s.dir, "TMPDIR=" + s.dir} }

func (s *site) agent() *cluster.Agent { return s.cluster.Agents[0] }

func (s *site) usher(ctx context.Context, args ...string) error {
	said, err := s.agent().Usher(ctx, args...)
	if err == nil && said.Status != 0 {
		err = fmt.Errorf("%s: %s%s", said.Line, said.Out, said.Err)
	}
	return err
}

// folder returns the author's copy of an app.
func (s *site) folder(name string) string { return filepath.Join(s.dir, "author", name) }

// write writes an app's main file and its usher-app.yaml.
func (s *site) write(f framework.Framework, name, settings string) error {
	return errors.Join(f.Write(s.folder(name)), os.WriteFile(filepath.Join(s.folder(name), "usher-app.yaml"), []byte(settings), 0o600))
}

// deploy uploads an app without starting it, and waits until the engine has it.
func (s *site) deploy(ctx context.Context, f framework.Framework, name, settings string) (target, error) {
	if err := errors.Join(s.write(f, name, settings), s.usher(ctx, "file", "put", s.folder(name), "apps/")); err != nil {
		return target{}, err
	}
	var found api.Document
	err := cluster.Until(ctx, within, name+" is listed", func(ctx context.Context) error {
		list, err := s.agent().Client.Documents(ctx)
		if i := slices.IndexFunc(list.Items, func(d api.Document) bool { return d.Key == "apps:"+name }); i >= 0 {
			if found = list.Items[i]; len(found.Versions) > 0 || found.Error != "" {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("the list shows %+v", list.Items))
	})
	if err == nil && found.Error != "" {
		err = fmt.Errorf("%w %s: %s", errRejected, name, found.Error)
	}
	return target{s.agent().Door, "/" + name + "/"}, err
}

// direct runs an app without usher, and waits until it listens.
func (s *site) direct(ctx context.Context, f framework.Framework) (target, error) {
	name := "direct-" + strconv.Itoa(len(s.directs))
	at, err := cluster.FreePorts(ctx, 1)
	if err = errors.Join(err, s.write(f, name, "")); err != nil {
		return target{}, err
	}
	p := &cluster.Process{Name: name, Log: filepath.Join(s.dir, name+".log"), Env: s.environment(), Args: f.Command(s.folder(name), at[0])}
	s.directs = append(s.directs, p)
	return target{at[0], "/"}, p.StartAt(ctx, at[0])
}

// both runs an app directly, and deploys it with default settings.
func (s *site) both(ctx context.Context, f framework.Framework, name string) (direct, usher target, err error) {
	if direct, err = s.direct(ctx, f); err != nil {
		return direct, usher, err
	}
	usher, err = s.deploy(ctx, f, name, "")
	return direct, usher, err
}

// children returns the IDs of a process's children.
func children(parent int) (pids []int) {
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", parent)) // the pattern is valid
	for _, list := range lists {
		text, _ := os.ReadFile(list) // A thread or a process may have ended in the meantime.
		for child := range strings.FieldsSeq(string(text)) {
			if pid, err := strconv.Atoi(child); err == nil {
				pids = append(pids, pid)
			}
		}
	}
	return pids
}

// supervisors returns the engine's children for the apps whose names begin with prefix. Each one runs one process of an app.
func (s *site) supervisors(prefix string) []int {
	return slices.DeleteFunc(children(s.engine.PID()), func(pid int) bool {
		variables, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
		return !strings.Contains(string(variables), "\x00USHER_APP="+prefix)
	})
}

// processes returns the processes of the apps whose names begin with prefix, including those that are starting.
func (s *site) processes(prefix string) (pids []int) {
	for _, pid := range s.supervisors(prefix) {
		pids = append(pids, children(pid)...)
	}
	return pids
}

// awaitProcesses waits until exactly n processes run the apps whose names begin with prefix.
func (s *site) awaitProcesses(ctx context.Context, prefix string, n int) error {
	return cluster.Until(ctx, within, fmt.Sprintf("%s has %d processes", prefix, n), func(context.Context) error {
		if got := len(s.processes(prefix)); got != n {
			return fmt.Errorf("it has %d; end of the engine's log: %s", got, s.engine.Words())
		}
		return nil
	})
}
