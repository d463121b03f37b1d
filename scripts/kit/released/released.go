// Package released lists the released versions of usher and builds them from the Git history, for tests that run a
// release together with the current version.
package released

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// Release is a released version.
type Release struct {
	Commit string // full hash
	Level  uint32 // the newest feature level that it supports
}

// All returns the releases, newest first. What users have stored with any of them must open in this version.
func All() []Release {
	return []Release{
		{Commit: "b73e5aabdcdd462e5e66e540fb4d612b76310b91", Level: 17},
		{Commit: "416bd45017a329df3d309304ff2b7507f26e7b25", Level: 16},
		{Commit: "a87ab654a7465cea6d6555f30345f43fbc776c5f", Level: 15},
		{Commit: "5178b3c9375cf71dfe91905e302c2ddc24881318", Level: 15},
		{Commit: "89be6025a125b016ea6cb31081c64f7dd2d6c87a", Level: 15},
		{Commit: "8c84cfa47a8cbd176099153c4a98949bb0f60a04", Level: 14},
		{Commit: "2cc78eb7655cb5234a6c048af614fb1b47bb5851", Level: 13},
		{Commit: "16ee4110ff5dd9c149a5e83e9dcbf5b29e6bca45", Level: 12},
		{Commit: "57b207067a4ab64e32bd80b6ff237a28fd2b1783", Level: 11},
		{Commit: "b5ca5603d77fc5a6eca75d905322406bbaeb097c", Level: 10},
		{Commit: "f674ecfa8b8b6da4023e004825a0be491ec549f4", Level: 9},
		{Commit: "c6c2a2d9214333040bf7cbc38a86182e25d791d0", Level: 5},
	}
}

// Latest returns the newest release. Its feature level and all lower levels are frozen.
func Latest() Release { return All()[0] }

// Name returns the first seven digits of the commit. Subtests use it as their name.
func (r Release) Name() string { return r.Commit[:7] }

// Source unpacks the release into a temporary directory of the test and returns that directory. It skips the test if
// there is no Git history to take the release from, as in a source archive or a shallow clone. In a complete clone, a
// missing commit fails the test.
func (r Release) Source(ctx context.Context, t testing.TB) string {
	t.Helper()
	if _, err := exec.LookPath("git"); err != nil {
		t.Skipf("release %s is built from the Git history, but git is not installed", r.Name())
	}
	module, err := r.run(ctx, "", "go", "env", "GOMOD")
	if err != nil {
		t.Fatal(err)
	}
	// Asking git for the root would find the wrong repository if a source archive was unpacked inside another one.
	root := filepath.Dir(module)
	if _, err := os.Stat(filepath.Join(root, ".git")); err != nil {
		t.Skipf("release %s is built from the Git history, but this source tree is not a Git clone", r.Name())
	}
	shallow, err := r.run(ctx, root, "git", "rev-parse", "--is-shallow-repository")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := r.run(ctx, root, "git", "cat-file", "-e", r.Commit+"^{commit}"); err != nil {
		if shallow == "true" {
			t.Skipf("this shallow clone does not contain release %s: run git fetch --unshallow", r.Name())
		}
		t.Fatalf("the Git history does not contain release %s: %v", r.Name(), err)
	}
	dir := t.TempDir()
	archive := filepath.Join(t.TempDir(), "source.tar")
	if _, err := r.run(ctx, root, "git", "archive", "--output", archive, r.Commit); err != nil {
		t.Fatal(err)
	}
	if _, err := r.run(ctx, dir, "tar", "-xf", archive); err != nil {
		t.Fatal(err)
	}
	return dir
}

// toolchain returns the value of GOTOOLCHAIN that builds the release. Up to level 15, a release that Go 1.27 builds decides differently,
// so it is no reference. Later ones decide the same with every compiler.
func (r Release) toolchain() string {
	if r.Level <= 15 {
		return "go1.26.8"
	}
	return runtime.Version()
}

// Build compiles the main package program in the directory source and returns the path of the binary. It passes
// -trimpath, so that the build cache is reused although source is a different directory in each run.
func (r Release) Build(ctx context.Context, t testing.TB, source, program string) string {
	t.Helper()
	binary := filepath.Join(t.TempDir(), "released")
	if _, err := r.run(ctx, source, "go", "build", "-trimpath", "-buildvcs=false", "-o", binary, program); err != nil {
		t.Fatal(err)
	}
	return binary
}

// run runs a program in dir and returns its standard output without surrounding white space.
func (r Release) run(ctx context.Context, dir, name string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=", "GOWORK=off", "GOTOOLCHAIN="+r.toolchain())

	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", name, args[0], err, stderr.String())
	}
	return strings.TrimSpace(string(out)), nil
}
