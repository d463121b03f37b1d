package setup

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
)

// ErrDamaged means that the state in the data directory lacks what this node had
// acknowledged, or cannot be read. It is permanent: a person has to look at the disk,
// and then to replace the node or to put a whole copy back.
var ErrDamaged = errors.New("this node's state is damaged, and it must not take part with it")

// OpenStores opens the stores of a data directory. What starting again will not mend
// is permanent: ErrDamaged, and files that may not be read.
func OpenStores(dataDir string, log zerolog.Logger) (*disk.Stores, error) {
	if cut, err := RecoveryUnfinished(dataDir); cut || err != nil {
		return nil, config.Permanent(errors.Join(err, fmt.Errorf("a recovery in %s was cut short: run usher recover again", dataDir)))
	}
	stores, err := disk.Open(filepath.Join(dataDir, datadir.Raft), log)
	var damage *disk.DamageError
	switch {
	case errors.As(err, &damage):
		return nil, config.Permanent(fmt.Errorf("%w: %w", ErrDamaged, err))
	case errors.Is(err, fs.ErrPermission):
		return nil, config.Permanent(fmt.Errorf("%w: give the data directory to the user that runs the agent", err))
	}
	return stores, err
}
