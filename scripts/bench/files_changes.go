//go:build linux

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// onSharedFolder runs do on two nodes with a library in the mode "folder".
func onSharedFolder(ctx context.Context, r *report.Run, rsync, sshd string, do func(*transferHosts) error) error {
	cfg := cluster.Config{Binary: r.Binary, Nodes: 2, Engines: []string{"builtin", "builtin"}, Libraries: true}
	return onCluster(ctx, cfg, func(c *cluster.Cluster) error {
		b := &transferHosts{c: c, dir: c.Agents[0].Top(), rsync: rsync, sshd: sshd, mode: "folder"}
		defer b.close()
		if err := b.open(ctx); err != nil {
			return err
		}
		b.folders = []string{filepath.Join(c.Agents[0].Libraries(), library), filepath.Join(c.Agents[1].Libraries(), library)}
		return do(b)
	})
}

// awaitSecondCopies waits until both nodes keep n versions, which is the last work that a change causes.
func (b *transferHosts) awaitSecondCopies(ctx context.Context, n int) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Minute)
	defer cancel()
	for _, dir := range b.folders {
		for {
			all, err := os.ReadDir(filepath.Join(dir, ".usher", "past"))
			if len(all) >= n {
				break
			}
			if err := errors.Join(err, cadence.Sleep(ctx, 50*time.Millisecond+time.Duration(n)*30*time.Microsecond)); err != nil {
				return fmt.Errorf("%s has second copies of %d of %d versions: %w", dir, len(all), n, err)
			}
		}
	}
	return nil
}

// changedFile measures the bytes and the CPU time that a change of 1 MiB in a large file costs, compared with rsync's delta transfer.
func changedFile(ctx context.Context, r *report.Run, rsync, sshd string, rounds, megabytes int) (fact string, _ []report.Goal, _ error) {
	var ours, theirs []transfer
	var ourBytes, theirBytes []float64
	err := onSharedFolder(ctx, r, rsync, sshd, func(b *transferHosts) error {
		name, copied := filepath.Join(b.folders[0], "00000"), filepath.Join(b.folders[1], "00000")
		if err := b.make(fileWork{count: 1, size: megabytes << 20}); err != nil {
			return err
		}
		if err := errors.Join(os.Rename(b.path("source/00000"), name), b.awaitSecondCopies(ctx, 1)); err != nil {
			return err
		}
		if rsync != "" {
			if _, err := b.runRsync(ctx, name); err != nil {
				return err
			}
		}
		for round := range rounds {
			sent, err := loopbackMiB(func() error {
				t, err := b.change(ctx, name, copied, int64(megabytes)<<19-1<<19, round+2) // In 1 GiB, this touches two blocks.
				ours = append(ours, t)
				return err
			})
			if ourBytes = append(ourBytes, sent); err != nil {
				return err
			}
			r.Say("  changed file: usher %.1f MiB, processor %.2f s", sent, ours[round].cpu.Seconds())
			if rsync == "" {
				continue
			}
			sent, err = loopbackMiB(func() error {
				t, err := b.runRsync(ctx, name, "--ignore-times")
				theirs = append(theirs, t)
				return err
			})
			if theirBytes = append(theirBytes, sent); err != nil {
				return err
			}
			r.Say("  changed file: rsync %.1f MiB, processor %.2f s", sent, theirs[round].cpu.Seconds())
		}
		return nil
	})
	if err != nil {
		return "", nil, fmt.Errorf("change a large file: %w", err)
	}
	name, sent := fmt.Sprintf("1 MiB changed in %d MiB", megabytes), report.Median(ourBytes)
	took, cpu := medians(ours)
	fact = fmt.Sprintf("%s: usher sends %.1f MiB in %.2f s, processor %.2f s", name, sent, took, cpu)
	goals := []report.Goal{{Name: name + ", MiB sent", Value: sent, Limit: 16}}
	if rsync != "" {
		otherTook, otherCPU := medians(theirs)
		fact += fmt.Sprintf("; rsync sends %.1f MiB in %.2f s, processor %.2f s", report.Median(theirBytes), otherTook, otherCPU)
		goals[0].Note = fmt.Sprintf("%.1f times rsync's bytes", sent/report.Median(theirBytes))
		goals = append(goals, report.Goal{Name: name + ", of rsync's processor time", Value: cpu / otherCPU, Limit: 1.5})
	}
	return fact, goals, nil
}

// change overwrites 1 MiB of a file, and measures both agents until they keep the given number of versions.
func (b *transferHosts) change(ctx context.Context, name, copied string, at int64, versions int) (transfer, error) {
	text, arrived := make([]byte, 1<<20), make([]byte, 1<<20)
	rand.Read(text) //nolint:errcheck // it never fails
	syscall.Sync()
	before, err := cluster.CPUTime(ctx, b.c.PIDs()...)
	if err != nil {
		return transfer{}, err
	}
	began := time.Now()
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return transfer{}, err
	}
	_, err = f.WriteAt(text, at)
	if err := errors.Join(err, f.Close()); err != nil {
		return transfer{}, err
	}
	err = cluster.Until(ctx, 10*time.Minute, "the other node has the change", func(context.Context) error {
		f, err := os.Open(copied)
		if err != nil {
			return err
		}
		defer f.Close()
		if _, err := f.ReadAt(arrived, at); err != nil || bytes.Equal(arrived, text) {
			return err
		}
		return errors.New("it has the previous version")
	})
	if err != nil {
		return transfer{}, err
	}
	took := time.Since(began)
	if err := b.awaitSecondCopies(ctx, versions); err != nil {
		return transfer{}, err
	}
	after, err := cluster.CPUTime(ctx, b.c.PIDs()...)
	return transfer{took, after - before}, err
}

// loopbackMiB returns how much the loopback interface carries while do runs. That includes the traffic of other programs.
func loopbackMiB(do func() error) (float64, error) {
	read := func() (float64, error) {
		text, err := os.ReadFile("/proc/net/dev")
		_, counters, found := strings.Cut(string(text), " lo:")
		if !found {
			return 0, errors.Join(errors.New("/proc/net/dev does not list the loopback interface"), err)
		}
		return strconv.ParseFloat(strings.Fields(counters)[0], 64)
	}
	before, err := read()
	if err == nil {
		err = do()
	}
	after, readErr := read()
	return (after - before) / (1 << 20), errors.Join(err, readErr)
}

// frequentSaves measures the CPU time of the agents while one of many files is saved every two seconds.
func frequentSaves(ctx context.Context, r *report.Run, count, saves int) (goals []report.Goal, err error) {
	err = onSharedFolder(ctx, r, "", "", func(b *transferHosts) error {
		name := func(i int) string { return fmt.Sprintf("%03d/%05d", i/100, i) }
		save := func(i int, text string) error {
			file := filepath.Join(b.folders[0], name(i))
			return errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(text), 0o600))
		}
		r.Say("  saves: replicating %d files", count)
		for i := range count {
			if err := save(i, name(i)); err != nil {
				return err
			}
		}
		if err := errors.Join(b.awaitSecondCopies(ctx, count), cadence.Sleep(ctx, 5*time.Second)); err != nil {
			return err
		}
		r.Say("  saves: saving %d times", saves)
		var before [2]time.Duration
		for i, a := range b.c.Agents {
			if before[i], err = cluster.CPUTime(ctx, a.PID()); err != nil {
				return err
			}
		}
		began := time.Now()
		for i := range saves {
			if err := errors.Join(save(i*count/saves, fmt.Sprint("save ", i)), cadence.Sleep(ctx, 2*time.Second)); err != nil {
				return err
			}
		}
		for i, node := range []string{"where it is saved", "on the other node"} {
			after, err := cluster.CPUTime(ctx, b.c.Agents[i].PID())
			if err != nil {
				return err
			}
			goals = append(goals, report.Goal{
				Name:  fmt.Sprintf("a save every 2 s among %d files, share of a core %s", count, node),
				Value: 100 * (after - before[i]).Seconds() / time.Since(began).Seconds(), Limit: 4, Unit: " %",
			})
		}
		return b.awaitSecondCopies(ctx, count+saves) // The figure counts only if the saves were replicated.
	})
	if err != nil {
		return nil, fmt.Errorf("save among many files: %w", err)
	}
	return goals, nil
}
