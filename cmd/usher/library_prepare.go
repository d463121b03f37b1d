package main

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent"
)

// libraryPrepareCommand returns usher library prepare, which the installation packages and install.sh run.
func (p *program) libraryPrepareCommand() *cli.Command {
	return &cli.Command{
		Name: "prepare", Usage: "create the directory for libraries on this machine", ArgsUsage: "[DIR]",
		Description: "DIR is " + agent.SharedLibraryDir + " by default. Files created in it belong to the group, so that both the " +
			"agent and engines that run as other users can read and write them. The installation packages run this command for " +
			"you. An existing directory is not changed.",
		Flags:  []cli.Flag{withDefault(stringFlag("group", "GROUP", "group name or ID; the agent's user must be a member"), "usher")},
		Action: p.libraryPrepare,
	}
}

func (p *program) libraryPrepare(c *cli.Context) error {
	if err := between(0, 1).check(c); err != nil {
		return err
	}
	dir := agent.SharedLibraryDir
	if c.Args().Present() {
		dir = c.Args().First()
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return fmt.Errorf("find directory: %w", err)
	}
	group, err := groupID(c.String("group"))
	if err != nil {
		return err
	}
	switch info, err := os.Stat(dir); {
	case err == nil && !info.IsDir():
		return failed("choose another directory, and set library.dir to it", "%s is not a directory", dir)
	case err == nil:
		fmt.Fprintf(p.stderr, "%s already exists and was not changed\n", dir)
		return nil
	}
	switch err := makeSharedDir(dir, group); {
	case errors.Is(err, os.ErrPermission):
		return failed("run the command with sudo", "create %s: %w", dir, err)
	case errors.Is(err, os.ErrNotExist):
		return failed(fmt.Sprintf("mount the disk at %[1]s or create %[1]s, then try again", filepath.Dir(dir)), "create %s: %s does not exist", dir, filepath.Dir(dir))
	case errors.Is(err, errors.ErrUnsupported):
		return failed("choose a directory on another file system, and set library.dir to it", "create %s: this operating system or file system does not support POSIX access control lists: %w", dir, err)
	case err != nil:
		return fmt.Errorf("create %s: %w", dir, err)
	}
	fmt.Fprintf(p.stderr, "created %s for libraries; group %s can use them\n", dir, c.String("group"))
	return nil
}

// groupID resolves a group name or number to a group ID.
func groupID(name string) (int, error) {
	text := name
	if g, err := user.LookupGroup(name); err == nil {
		text = g.Gid
	}
	id, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return 0, usage("getent group lists the groups", "--group %s: there is no such group on this machine", name)
	}
	return int(id), nil
}
