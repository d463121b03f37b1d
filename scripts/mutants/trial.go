package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
)

// verdict is the result of running a test with or without a seeded bug.
type verdict string

const (
	caught   verdict = "caught"
	survived verdict = "SURVIVED"
	// The remaining verdicts are inconclusive.
	hung      verdict = "HUNG"           // the test did not end
	crashed   verdict = "CRASHED"        // the binary exited without reporting a test failure
	noApply   verdict = "DOES NOT APPLY" // the code has changed
	noBuild   verdict = "DOES NOT BUILD"
	noTest    verdict = "NO SUCH TEST"
	unhealthy verdict = "FAILS ANYWAY" // the test also fails without the bug
)

// trial tries bugs, one after the other, in a copy of the tree.
type trial struct {
	tree    string
	bin     string // for test binaries
	timeout time.Duration
	sound   map[string]verdict // each test's result without a bug; "" if it passed
	words   string             // output of the last command
}

// try applies one bug and runs its test. An error means that there is no verdict.
func (t *trial) try(ctx context.Context, m mutant) (verdict, error) {
	if err := apply(ctx, t.tree, m.file, "--check"); err != nil {
		t.words = err.Error()
		return noApply, ctx.Err()
	}
	if v, err := t.healthy(ctx, m); v != "" || err != nil {
		return v, err
	}
	if err := apply(ctx, t.tree, m.file); err != nil {
		return "", err
	}
	v, err := noBuild, ctx.Err()
	binary := filepath.Join(t.bin, "mutant.test")
	if t.build(ctx, m.pkg, binary) {
		v, err = t.test(ctx, m, binary)
	}
	return v, errors.Join(err, apply(context.WithoutCancel(ctx), t.tree, m.file, "--reverse"))
}

// healthy returns "" if the test passes without the bug, and otherwise the reason. It runs each test only once.
func (t *trial) healthy(ctx context.Context, m mutant) (verdict, error) {
	key := m.pkg + " " + m.test
	if v, ok := t.sound[key]; ok {
		return v, nil
	}
	binary := filepath.Join(t.bin, strings.ReplaceAll(m.pkg, "/", "-")+".test")
	if _, err := os.Stat(binary); err != nil && !t.build(ctx, m.pkg, binary) {
		return "", fmt.Errorf("the tree does not build without a bug: %s", t.words)
	}
	v, err := t.test(ctx, m, binary)
	switch v {
	case survived:
		v = ""
	case caught:
		v = unhealthy
	}
	if err == nil {
		t.sound[key] = v
	}
	return v, err
}

// build compiles a test binary. With -trimpath, the build cache is shared between copies of the tree.
func (t *trial) build(ctx context.Context, pkg, binary string) bool {
	_, err := output(ctx, t.tree, "go", "test", "-c", "-trimpath", "-o", binary, "./"+pkg)
	if err != nil {
		t.words = err.Error()
	}
	return err == nil
}

// test runs the mutant's test from the given binary, and returns the verdict.
func (t *trial) test(ctx context.Context, m mutant, binary string) (verdict, error) {
	limit, cancel := context.WithTimeout(ctx, t.timeout+10*time.Second)
	defer cancel()
	pattern := "^" + strings.ReplaceAll(m.test, "/", "$/^") + "$"
	cmd := exec.CommandContext(limit, binary, "-test.v", "-test.run", pattern, "-test.timeout", t.timeout.String())
	cmd.Dir = filepath.Join(t.tree, filepath.FromSlash(m.pkg))
	cmd.Env = append(cmd.Environ(), testtier.Variable+"=") // the default tier must catch every bug
	cmd.WaitDelay = time.Second                            // the test may leave processes behind that keep its output pipe open
	out, err := cmd.CombinedOutput()
	t.words = string(out)
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil:
		return "", ctx.Err()
	case limit.Err() != nil:
		return hung, nil
	case err != nil && !errors.As(err, &exit):
		return "", fmt.Errorf("run %s: %w", m.test, err)
	}
	return judge(t.words, m.test, err != nil), nil
}

// judge derives the verdict from a test binary's output. A skipped test is treated as missing.
func judge(out, test string, failed bool) verdict {
	switch {
	case strings.Contains(out, "panic: test timed out"):
		return hung
	case failed && strings.Contains(out, "--- FAIL: "+test):
		return caught
	case failed:
		return crashed
	case strings.Contains(out, "--- PASS: "+test):
		return survived
	}
	return noTest
}

// copyTree copies the tracked files of a tree, and the untracked ones that are not ignored.
func copyTree(ctx context.Context, from, to string) error {
	names, err := output(ctx, from, "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return fmt.Errorf("list the tree: %w", err)
	}
	for name := range strings.SplitSeq(strings.TrimSuffix(names, "\x00"), "\x00") {
		file := filepath.Join(from, name)
		st, err := os.Stat(file)
		if errors.Is(err, os.ErrNotExist) {
			continue // deleted, but the deletion is not staged
		}
		text, rerr := os.ReadFile(file)
		if err := errors.Join(err, rerr, os.MkdirAll(filepath.Dir(filepath.Join(to, name)), 0o750)); err != nil {
			return fmt.Errorf("copy the tree: %w", err)
		}
		if err := os.WriteFile(filepath.Join(to, name), text, st.Mode().Perm()); err != nil {
			return fmt.Errorf("copy the tree: %w", err)
		}
	}
	return nil
}

// apply runs git apply on tree, with optional arguments such as "--check" or "--reverse".
func apply(ctx context.Context, tree, patch string, args ...string) error {
	file, err := filepath.Abs(patch)
	if err != nil {
		return err
	}
	_, err = output(ctx, tree, "git", append(append([]string{"apply"}, args...), file)...)
	return err
}

// output runs a helper command and returns its standard output.
func output(ctx context.Context, dir, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = dir
	if abs, err := filepath.Abs(dir); err == nil {
		// Keep git from treating the copy as part of an enclosing repository.
		cmd.Env = append(os.Environ(), "GIT_CEILING_DIRECTORIES="+filepath.Dir(abs))
	}
	var said strings.Builder
	cmd.Stderr = &said
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", name, args[0], errors.Join(ctx.Err(), err), strings.TrimSpace(said.String()))
	}
	return string(out), nil
}
