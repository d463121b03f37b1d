package world

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const tagPrefix = "usher-lab-"

func tagOf(pid int) string { return tagPrefix + strconv.Itoa(pid) }

// Sweep removes the resources of laboratory processes that are no longer running, and returns their names.
func Sweep(ctx context.Context) ([]string, error) {
	pids := map[int]bool{}
	for _, name := range everyName() {
		rest, ok := strings.CutPrefix(name, tagPrefix)
		if !ok {
			continue
		}
		digits, _, _ := strings.Cut(rest, "-")
		if pid, err := strconv.Atoi(digits); err == nil && !runs(pid) {
			pids[pid] = true
		}
	}
	var all []string
	var errs error
	for pid := range pids {
		left, err := sweep(ctx, pid)
		all, errs = append(all, left...), errors.Join(errs, err)
	}
	slices.Sort(all)
	return all, errs
}

// runs reports whether pid belongs to a running laboratory or benchmark.
func runs(pid int) bool {
	name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
	return err == nil && slices.Contains([]string{"lab", "bench"}, strings.TrimSpace(string(name)))
}

// everyName returns the names of all temporary files, network namespaces and cgroups, any of which may carry a tag.
func everyName() []string {
	var out []string
	for _, dir := range []string{os.TempDir(), "/run/netns", cgroupOne, cgroupTwo} {
		entries, _ := os.ReadDir(dir) // a missing directory has no leftovers
		for _, e := range entries {
			out = append(out, e.Name())
		}
	}
	return out
}

// Leftovers lists the resources that are tagged with pid.
func Leftovers(pid int) []string {
	tag := tagOf(pid)
	var out []string
	for _, dir := range []string{os.TempDir(), "/run/netns", cgroupOne, cgroupTwo} {
		entries, _ := os.ReadDir(dir)
		for _, e := range entries {
			if strings.HasPrefix(e.Name(), tag+"-") {
				out = append(out, filepath.Join(dir, e.Name()))
			}
		}
	}
	for _, l := range links(pid) {
		out = append(out, "link "+l)
	}
	for _, m := range mounts(tag) {
		out = append(out, "mount "+m)
	}
	for _, l := range loops(tag) {
		out = append(out, "loop device "+l)
	}
	return out
}

// links returns the names of a laboratory's bridge and veth interfaces.
func links(pid int) []string {
	all, _ := filepath.Glob("/sys/class/net/" + bridgeOf(pid) + "n*")
	if there(bridgeOf(pid)) {
		all = append(all, bridgeOf(pid))
	}
	for i := range all {
		all[i] = filepath.Base(all[i])
	}
	return all
}

func there(link string) bool {
	_, err := os.Stat("/sys/class/net/" + link)
	return err == nil
}

// mounts returns the mount points below directories with the tag, the innermost first.
func mounts(tag string) []string {
	text, _ := os.ReadFile("/proc/self/mounts")
	var out []string
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > 2 && strings.HasPrefix(f[1], filepath.Join(os.TempDir(), tag+"-")) {
			out = append(out, f[1])
		}
	}
	slices.Reverse(out)
	return out
}

// ports returns the names of the veth interfaces at the bridge.
func ports(pid int) []string {
	files, _ := filepath.Glob("/sys/class/net/" + bridgeOf(pid) + "n*")
	var out []string
	for _, f := range files {
		out = append(out, filepath.Base(f))
	}
	return out
}

// loops returns the loop devices whose backing files carry the tag.
func loops(tag string) []string {
	files, _ := filepath.Glob("/sys/block/loop*/loop/backing_file")
	var out []string
	for _, f := range files {
		if text, err := os.ReadFile(f); err == nil && strings.Contains(string(text), "/"+tag+"-") {
			out = append(out, strings.Split(f, "/")[3])
		}
	}
	return out
}

// sweep kills the processes tagged with pid, and then removes their mounts, networks and files. It returns what it found.
func sweep(ctx context.Context, pid int) ([]string, error) {
	tag, left := tagOf(pid), Leftovers(pid)
	for _, m := range mounts(tag) {
		// Thaw each disk, because a frozen one keeps processes from exiting. The error is ignored, because most are not frozen.
		_ = ioctlDir(m, "thaw", thawAll, 0)
	}
	entries, _ := os.ReadDir("/run/netns")
	var namespaces []string
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), tag+"-") {
			namespaces = append(namespaces, e.Name())
		}
	}
	var errs error
	for _, ns := range namespaces {
		errs = errors.Join(errs, endAll(ctx, ns))
	}
	for _, m := range mounts(tag) {
		errs = errors.Join(errs, run(ctx, "umount", m))
	}
	for _, port := range ports(pid) {
		// A deleted namespace and its veth linger briefly, which would keep the next cluster from reusing the name.
		errs = errors.Join(errs, run(ctx, "ip", "link", "delete", port))
	}
	for _, ns := range namespaces {
		errs = errors.Join(errs, run(ctx, "ip", "netns", "delete", ns))
	}
	// Delete the remaining links explicitly. The kernel removes a veth with its namespace, but slowly, especially while this process has
	// a socket there.
	for _, l := range links(pid) {
		if err := run(ctx, "ip", "link", "delete", l); err != nil && there(l) {
			errs = errors.Join(errs, err)
		}
	}
	for _, dir := range []string{cgroupOne, cgroupTwo} {
		groups, _ := filepath.Glob(filepath.Join(dir, tag+"-*"))
		for _, g := range groups {
			errs = errors.Join(errs, os.Remove(g))
		}
	}
	dirs, _ := filepath.Glob(filepath.Join(os.TempDir(), tag+"-*"))
	for _, d := range dirs {
		if len(mounts(tag)) > 0 {
			break // never delete files while a file system is still mounted there
		}
		errs = errors.Join(errs, os.RemoveAll(d))
	}
	return left, errs
}

// endAll kills what runs in a namespace, and waits for its end.
func endAll(ctx context.Context, ns string) error {
	for range 200 {
		text, err := output(ctx, "", "ip", "netns", "pids", ns)
		if err != nil {
			return err
		}
		pids := strings.Fields(text)
		if len(pids) == 0 {
			return nil
		}
		for _, p := range pids {
			if n, err := strconv.Atoi(p); err == nil && n != os.Getpid() {
				_ = syscall.Kill(n, syscall.SIGKILL) // it may have ended
			}
		}
		select {
		case <-time.After(25 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return fmt.Errorf("processes in %s do not end", ns)
}
