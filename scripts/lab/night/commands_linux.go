package night

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// The exit codes of usher that the runbook relies on.
const (
	done      = 0
	asks      = 2 // confirmation is needed, but standard input is not a terminal
	noQuorum  = 3
	permanent = 78
)

// runLine runs a runbook command on a node, with more appended, and checks that it exits with want.
func (s *rehearsal) runLine(
	ctx context.Context, n *world.Node, want int, line string, means map[string]string, more ...string,
) (cluster.Answer, error) {
	args, err := s.book.arguments(line, means)
	if err != nil {
		return cluster.Answer{}, err
	}
	return s.runs(ctx, n, want, append(args, more...)...)
}

// runs is like runLine, for a command that is not in the runbook.
func (s *rehearsal) runs(ctx context.Context, n *world.Node, want int, args ...string) (cluster.Answer, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	a, err := n.Usher(ctx, args...)
	if err != nil {
		return a, err
	}
	if err := s.transcript(n, a); err != nil {
		return a, err
	}
	if a.Status != want {
		return a, fmt.Errorf("%s on %s exited with %d, want %d:\n%s%s", a.Line, n.Name, a.Status, want, a.Out, a.Err)
	}
	return a, nil
}

// transcript appends a command and its output to commands.txt.
func (s *rehearsal) transcript(n *world.Node, a cluster.Answer) error {
	f, err := os.OpenFile(filepath.Join(s.dir, "commands.txt"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("keep what a command printed: %w", err)
	}
	_, err = fmt.Fprintf(f, "--- %s, %s: %s\n%s%s--- exit %d\n\n",
		time.Now().UTC().Format("15:04:05"), n.Name, a.Line, a.Out, a.Err, a.Status)
	return errors.Join(err, f.Close())
}

// starts performs the runbook's "systemctl start usher".
func (s *rehearsal) starts(n *world.Node) error {
	if err := s.book.has(lineStart); err != nil {
		return err
	}
	return n.Start()
}

// stops performs the runbook's "systemctl stop usher".
func (s *rehearsal) stops(ctx context.Context, n *world.Node) error {
	if err := s.book.has(lineStop); err != nil {
		return err
	}
	return n.Stop(ctx)
}

// joins starts the fresh nodes with the join command found in printed. The cluster then consists of members and fresh.
func (s *rehearsal) joins(printed string, members []*world.Node, fresh ...*world.Node) error {
	env, args, err := joining(printed)
	if err != nil {
		return err
	}
	s.w.Members(slices.Concat(members, fresh)...)
	for _, n := range fresh {
		n.Next(env, args)
		if err := n.Start(); err != nil {
			return err
		}
	}
	return nil
}

// status waits until usher status on a node shows all of the words.
func (s *rehearsal) status(ctx context.Context, n *world.Node, words ...string) error {
	var a cluster.Answer
	args, err := s.book.arguments(lineStatus, nil)
	if err != nil {
		return err
	}
	what := fmt.Sprintf("usher status on %s shows %q", n.Name, words)
	err = cluster.Until(ctx, 30*time.Second, what, func(ctx context.Context) (err error) {
		if a, err = n.Usher(ctx, args...); err != nil {
			return err
		}
		for _, w := range words {
			if !strings.Contains(a.Out, w) {
				return fmt.Errorf("it ends with %d and shows\n%s%s", a.Status, a.Out, a.Err)
			}
		}
		return nil
	})
	return errors.Join(err, s.transcript(n, a))
}

// keyFile writes the recovery key to a file and returns its path.
func (s *rehearsal) keyFile() (string, error) {
	name := filepath.Join(s.w.Dir, "recovery.key")
	return name, os.WriteFile(name, []byte(s.w.RecoveryKey+"\n"), 0o600)
}
