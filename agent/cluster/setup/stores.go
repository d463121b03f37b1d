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

// ErrDamaged means that the state in the data directory is unreadable or lacks data that this node acknowledged. The error is
// permanent: an operator must check the disk, and then replace the node or restore a complete copy of the directory.
var ErrDamaged = errors.New("this node's state is damaged, so the node cannot take part in the cluster")

// OpenStores opens the Raft stores of a data directory. Errors that a restart cannot fix, such as ErrDamaged and permission errors,
// are marked as permanent.
func OpenStores(dataDir string, log zerolog.Logger) (*disk.Stores, error) {
	if cut, err := RecoveryUnfinished(dataDir); cut || err != nil {
		return nil, config.Permanent(errors.Join(err, fmt.Errorf("a recovery in %s was interrupted: run usher recover again", dataDir)))
	}
	stores, err := disk.Open(filepath.Join(dataDir, datadir.Raft), log)
	var damage *disk.DamageError
	switch {
	case errors.As(err, &damage):
		return nil, config.Permanent(fmt.Errorf("%w: %w", ErrDamaged, err))
	case errors.Is(err, fs.ErrPermission):
		return nil, config.Permanent(fmt.Errorf("%w: make the user that runs the agent the owner of the data directory", err))
	}
	return stores, err
}
