package demo

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

// devPlace is the name and the ports of a development agent that runs or was killed.
type devPlace struct {
	name    string
	ports   nodePorts
	running bool
}

const (
	// devJoinWait is how long --join waits for a first agent, which a script may have started at the same moment.
	devJoinWait = 3 * time.Second
	// devPortShift moves the ports far from the usual ones where a real node is installed, whose configuration may be unreadable.
	devPortShift = 12000
	devConfig    = "usher.yaml"
)

func anyRunning(places []devPlace) bool {
	return slices.ContainsFunc(places, func(p devPlace) bool { return p.running })
}

// choosePlace returns the place of a killed agent, or else a new one. Its ports start at usual, and are accepted by isFree.
func choosePlace(places []devPlace, usual nodePorts, isFree func(port int) bool) (devPlace, error) {
	names := command.DevNames()
	var chosen devPlace
	var taken []int
	for _, p := range places {
		names = slices.DeleteFunc(names, func(name string) bool { return name == p.name })
		if !p.running && chosen.name == "" {
			chosen = p
		} else {
			taken = append(taken, p.ports.list()...)
		}
	}
	if chosen.name == "" {
		if len(names) == 0 {
			return chosen, command.Failed("stop one of them", "%d development agents are running, which is the limit", len(places))
		}
		chosen.name = names[0]
	}
	if chosen.ports == (nodePorts{}) {
		chosen.ports = usual
	}
	for _, port := range []*int{&chosen.ports.door, &chosen.ports.api, &chosen.ports.cluster} {
		for first := *port; slices.Contains(taken, *port) || !isFree(*port); *port += portsPerNode {
			if *port >= first+demoTries*portsPerNode {
				return chosen, command.Failed("check that programs may listen on 127.0.0.1", "found no free port from %d to %d", first, *port)
			}
		}
	}
	return chosen, nil
}

// takePlace chooses and locks a place, and sets the configuration. It returns with the directory locked.
func (d *DevAgent) takePlace(ctx context.Context, c *cli.Context) error {
	places, err := d.lockDirForJoin(ctx, c.StringSlice("join"))
	if err != nil {
		return err
	}
	// If all agents were killed, their cluster is given up, because one of them alone would have no quorum.
	if d.isFirst = !anyRunning(places); d.isFirst {
		if err := d.removePlaces(places); err != nil {
			return err
		}
		places = nil
	}
	defaults := config.Defaults(d.p.Facts)
	usual := portsOf(defaults)
	var reserved []int
	if file, _ := d.p.ConfigFile(c); file != "" || d.p.HasRealNode() {
		usual = nodePorts{usual.door + devPortShift, usual.api + devPortShift, usual.cluster + devPortShift}
		reserved = portsIn(file).list()
	}
	place, err := choosePlace(places, usual, func(port int) bool { return !slices.Contains(reserved, port) && isPortFree(port) })
	if err != nil {
		return err
	}
	values := nodeFlags(place.name, d.dir.Data(place.name), place.ports)
	maps.Copy(values, command.GivenFlags(c))
	delete(values, "join") // It is never dialed, because a real node may listen there.
	// The directories that a service manager gives to a real node are left out of the defaults.
	if d.Config, _, err = command.MergeConfig(config.Flags(values), config.Defaults(config.Facts{})); err != nil {
		return err
	}
	if d.placeLock, err = tryLock(d.dir.Home(place.name)); err != nil {
		return err
	}
	d.name = place.name
	d.isMember = d.isFirst || config.HasNode(d.Config.DataDir)
	return writeConfig(filepath.Join(d.dir.Home(d.name), devConfig), d.Config)
}

// lockDirForJoin is like lockDir, but also checks the join addresses.
func (d *DevAgent) lockDirForJoin(ctx context.Context, join []string) ([]devPlace, error) {
	for waited := time.Duration(0); ; waited += demoPoll {
		places, err := d.lockDir(ctx)
		if err != nil {
			return nil, err
		}
		if len(join) == 0 || anyRunning(places) || waited >= devJoinWait {
			return places, checkJoin(join, places)
		}
		d.unlockDir()
		if err := pause(ctx); err != nil {
			return nil, err
		}
	}
}

// lockDir waits for the directory's lock unless this agent has it, and returns the places of the other agents.
func (d *DevAgent) lockDir(ctx context.Context) ([]devPlace, error) {
	for d.dirLock == nil {
		if err := os.Mkdir(string(d.dir), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return nil, command.Failed("set TMPDIR (TMP on Windows) to a writable directory in each terminal", "%w", err)
		}
		err := d.dir.Check()
		if err == nil {
			d.dirLock, err = tryLock(string(d.dir))
		}
		// The last agent may just have removed the directory.
		if err == nil && !d.dirLock.IsInPlace() {
			d.unlockDir()
		} else if isLocked(err) || errors.Is(err, fs.ErrNotExist) {
			err = pause(ctx)
		}
		if err != nil {
			return nil, err
		}
	}
	return d.otherPlaces()
}

func (d *DevAgent) unlockDir() {
	if d.dirLock != nil {
		_ = d.dirLock.Close() // The lock is released even if this fails.
		d.dirLock = nil
	}
}

func (d *DevAgent) otherPlaces() (places []devPlace, _ error) {
	for _, name := range command.DevNames() {
		home := d.dir.Home(name)
		if _, err := os.Stat(home); name == d.name || errors.Is(err, fs.ErrNotExist) {
			continue
		}
		lock, err := tryLock(home)
		if err == nil {
			err = lock.Close()
		}
		if err != nil && !isLocked(err) {
			return nil, err
		}
		places = append(places, devPlace{name: name, ports: portsIn(filepath.Join(home, devConfig)), running: isLocked(err)})
	}
	return places, nil
}

func (d *DevAgent) removePlaces(places []devPlace) (err error) {
	for _, p := range places {
		err = errors.Join(err, os.RemoveAll(d.dir.Home(p.name)))
	}
	return err
}

// Close gives up the place after the agent has stopped. It deletes the agent's files, unless the others still count on it as a member.
// The last agent removes the whole directory.
func (d *DevAgent) Close() error {
	if d.dirLock == nil && d.placeLock == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), demoStartTimeout)
	defer cancel()
	others, err := d.lockDir(ctx)
	defer d.unlockDir()
	if d.placeLock != nil {
		err = errors.Join(err, d.placeLock.Close())
	}
	switch {
	case err != nil:
		return err
	case !anyRunning(others):
		return d.removeDir(others)
	case d.name != "" && !d.isMember:
		return os.RemoveAll(d.dir.Home(d.name))
	}
	return nil
}

// removeDir removes the directory, and its lock file last, because another agent may start as soon as that is gone.
func (d *DevAgent) removeDir(others []devPlace) error {
	if d.name != "" {
		others = append(others, devPlace{name: d.name})
	}
	if err := d.removePlaces(others); err != nil {
		return err
	}
	if d.p.Facts.Windows { // which does not remove an open file
		d.unlockDir()
	}
	// These fail if another agent already uses the directory again.
	_ = os.Remove(filepath.Join(string(d.dir), datadir.Lock))
	_ = os.Remove(string(d.dir))
	return nil
}

// tryLock locks a directory without waiting, and creates it if necessary.
func tryLock(path string) (*pki.Lock, error) {
	dir, err := pki.OpenDir(path)
	if err != nil {
		return nil, err
	}
	return dir.Lock()
}

func isLocked(err error) bool {
	_, locked := errors.AsType[*pki.LockedError](err)
	return locked
}

// pause waits for one polling interval.
func pause(ctx context.Context) error {
	select {
	case <-time.After(demoPoll):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
