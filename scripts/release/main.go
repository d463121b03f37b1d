// Command release lists and packs the contents of a release. It reads the build information in the binaries, and the LICENSE files in
// the module cache.
//
//	release targets                       the platforms of a release, one a line
//	release licenses [-check] PAGE        the licenses of the linked modules
//	release sbom [-version V] BINARY...   CycloneDX on standard output
//	release zip -time T DIR               a zip file on standard output
//	release archive -time T DIR           a compressed tar archive on standard output
//
// licenses and sbom ask the go command about ./cmd/usher, so they run in the root of the tree.
// release.sh and licenses.sh call it.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"time"
)

func main() {
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, os.Args[1:], os.Stdout)
	cancel()
	switch {
	case err == nil, errors.Is(err, flag.ErrHelp):
	case errors.Is(err, errUsage):
		fmt.Fprintln(os.Stderr, "release: "+err.Error())
		os.Exit(2)
	default:
		fmt.Fprintln(os.Stderr, "release: "+err.Error())
		os.Exit(1)
	}
}

var (
	errUsage = errors.New("wrong usage")
	// errOld means that the page is out of date.
	errOld = errors.New("the page is out of date: run ./scripts/release/licenses.sh and commit it")
)

// targets are the platforms that a release has binaries for, as GOOS/GOARCH.
var targets = []string{"linux/amd64", "linux/arm64", "darwin/arm64", "windows/amd64"}

func run(ctx context.Context, args []string, out io.Writer) error {
	if len(args) == 0 {
		return fmt.Errorf("%w: say targets, licenses, sbom or archive", errUsage)
	}
	flags := flag.NewFlagSet("release "+args[0], flag.ContinueOnError)
	check := flags.Bool("check", false, "licenses: compare with the page, write nothing")
	version := flags.String("version", "", "sbom: the version that the binaries must report")
	at := flags.Int64("time", 0, "archive: the time of all files, in seconds since 1970")
	if err := flags.Parse(args[1:]); errors.Is(err, flag.ErrHelp) {
		return err
	} else if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	switch {
	case args[0] == "targets" && flags.NArg() == 0:
		for _, t := range targets {
			fmt.Fprintln(out, t)
		}
		return nil
	case args[0] == "licenses" && flags.NArg() == 1:
		return licenses(ctx, flags.Arg(0), *check)
	case args[0] == "zip" && flags.NArg() == 1:
		return zipArchive(out, flags.Arg(0), time.Unix(*at, 0))
	case args[0] == "sbom" && flags.NArg() > 0:
		return sbom(ctx, flags.Args(), *version, out)
	case args[0] == "archive" && flags.NArg() == 1:
		return archive(out, flags.Arg(0), time.Unix(*at, 0))
	default:
		return fmt.Errorf("%w: %v", errUsage, args)
	}
}

// licenses writes the page of licenses. With check, it only compares the page with what it would write.
func licenses(ctx context.Context, path string, check bool) error {
	linked, err := linkedModules(ctx, targets)
	if err != nil {
		return err
	}
	now := page(linked)
	if !check {
		return os.WriteFile(path, []byte(now), 0o644)
	}
	old, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if string(old) != now {
		return fmt.Errorf("%s: %w", path, errOld)
	}
	return nil
}

// sbom prints the bill of materials of these binaries.
func sbom(ctx context.Context, paths []string, version string, out io.Writer) error {
	linked, err := linkedModules(ctx, targets)
	if err != nil {
		return err
	}
	own, err := licenseOf(".")
	if err != nil {
		return fmt.Errorf("usher itself: %w", err)
	}
	var all []binary
	for _, path := range paths {
		b, err := readBinary(path)
		if err != nil {
			return err
		}
		if version != "" && b.info.Main.Version != version {
			return fmt.Errorf("%s has version %s, not %s: the go command accepts only a version that matches the module's path",
				path, b.info.Main.Version, version)
		}
		all = append(all, b)
	}
	text, err := bill(all, linked, own)
	if err != nil {
		return err
	}
	_, err = out.Write(text)
	return err
}
