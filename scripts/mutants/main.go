// Command mutants shows that the tests notice bugs. Each *.patch in this folder breaks one promise on purpose, and names the test that
// must fail because of it.
//
//	copy of the tree --> the named test passes --> patch --> builds --> the test fails
//	                     (once for each test)                           (or: SURVIVED)
//
// See scripts/mutants/run.sh --help.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"
)

func main() {
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:], os.Stdout)
	cancel()
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutants: "+err.Error())
		if errors.Is(err, errUsage) {
			os.Exit(2)
		}
		os.Exit(1)
	}
}

var errUsage = errors.New("wrong usage: see mutants/run.sh --help")

// run executes the command. The working directory must be the root of the tree.
func run(ctx context.Context, args []string, out io.Writer) error {
	flags := flag.NewFlagSet("mutants", flag.ContinueOnError)
	list := flags.Bool("list", false, "print the bugs and their tests")
	check := flags.Bool("check", false, "only check that every patch applies and its test exists")
	only := flags.String("only", "*", "patterns of names, with commas between")
	within := flags.Duration("within", time.Hour, "begin no further bug after this long")
	verbose := flags.Bool("verbose", false, "print what the tests say")
	if err := flags.Parse(args); err != nil || flags.NArg() > 0 {
		return errUsage
	}
	chosen, err := readMutants("scripts/mutants", strings.Split(*only, ","))
	switch {
	case err != nil:
		return err
	case len(chosen) == 0:
		return fmt.Errorf("there is no bug %s: %w", *only, errUsage)
	case *list:
		for _, m := range chosen {
			fmt.Fprintf(out, "%s: %s\n    %s: %s %s\n", m.name, m.bug, m.promise, m.pkg, m.test)
		}
		return nil
	case *check:
		return checkAll(ctx, out, ".", chosen)
	}
	return tryAll(ctx, out, chosen, *within, *verbose)
}

// tryAll tries the bugs in a temporary copy of the tree.
func tryAll(ctx context.Context, out io.Writer, chosen []mutant, within time.Duration, verbose bool) (err error) {
	dir, err := os.MkdirTemp("", "usher-mutants-")
	if err != nil {
		return fmt.Errorf("make a directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	t := &trial{tree: filepath.Join(dir, "tree"), bin: filepath.Join(dir, "bin"), timeout: 3 * time.Minute, sound: map[string]verdict{}}
	if err := copyTree(ctx, ".", t.tree); err != nil {
		return err
	}
	// With --within, a random order lets repeated runs cover different bugs.
	rand.Shuffle(len(chosen), func(i, j int) { chosen[i], chosen[j] = chosen[j], chosen[i] })
	began, missed := time.Now(), 0
	for i, m := range chosen {
		if time.Since(began) > within {
			fmt.Fprintf(out, "SKIPPED: %d of %d bugs: %s have passed\n", len(chosen)-i, len(chosen), within)
			chosen = chosen[:i]
			break
		}
		v, err := t.try(ctx, m)
		if err != nil {
			return fmt.Errorf("%s: %w", m.name, err)
		}
		fmt.Fprintf(out, "%-14s %s: %s %s\n", v, m.name, m.pkg, m.test)
		if v != caught {
			missed++
		}
		if v != caught || verbose {
			fmt.Fprintln(out, t.words)
		}
	}
	fmt.Fprintf(out, "%d of %d bugs caught\n", len(chosen)-missed, len(chosen))
	if missed > 0 {
		return errors.New("not every bug is caught")
	}
	return nil
}

// checkAll checks that the patches apply and their tests exist, without building anything.
func checkAll(ctx context.Context, out io.Writer, tree string, all []mutant) error {
	wrong := 0
	for _, m := range all {
		err := apply(ctx, tree, m.file, "--check")
		if err == nil {
			err = hasTest(tree, m)
		}
		if err != nil {
			wrong++
			fmt.Fprintf(out, "%s: %v\n", m.file, err)
		}
	}
	if wrong > 0 {
		return fmt.Errorf("%d of %d bugs no longer match the tree: update the patch, or the test that it names", wrong, len(all))
	}
	fmt.Fprintf(out, "%d bugs match the tree\n", len(all))
	return nil
}

func hasTest(tree string, m mutant) error {
	name, _, _ := strings.Cut(m.test, "/")
	files, err := filepath.Glob(filepath.Join(tree, filepath.FromSlash(m.pkg), "*_test.go"))
	if err != nil {
		return err
	}
	head := regexp.MustCompile(`(?m)^func ` + regexp.QuoteMeta(name) + `\(`)
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil || head.Match(b) {
			return err
		}
	}
	return fmt.Errorf("%s has no test %s", m.pkg, name)
}

// mutant is one seeded bug: a patch with a descriptive header.
type mutant struct {
	name, file   string // name is the file's base name without .patch
	bug, promise string
	pkg          string // the test's directory, relative to the root of the tree
	test         string // the test's name, with subtests separated by slashes
}

// readMutants reads the patches in dir whose names match one of the patterns, sorted by name.
func readMutants(dir string, patterns []string) ([]mutant, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.patch"))
	if err != nil {
		return nil, err
	}
	var all []mutant
	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".patch")
		fits := false
		for _, p := range patterns {
			ok, err := path.Match(p, name)
			if err != nil {
				return nil, fmt.Errorf("pattern %q: %w", p, errUsage)
			}
			fits = fits || ok
		}
		if !fits {
			continue
		}
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		m, err := parseHead(string(text))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		m.name, m.file = name, file
		all = append(all, m)
	}
	return all, nil
}

var headOf = regexp.MustCompile(`^Bug: (.+)\nPromise: (.+)\nTest: (\S+) (Test\S+)\n\ndiff --git `)

// parseHead parses the header of a patch.
func parseHead(text string) (mutant, error) {
	f := headOf.FindStringSubmatch(text)
	if f == nil {
		return mutant{}, errors.New("a patch begins with the lines Bug:, Promise: and Test: PACKAGE TEST, and an empty one")
	}
	return mutant{bug: f[1], promise: f[2], pkg: f[3], test: f[4]}, nil
}
