package admin

import (
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestMain(m *testing.M) {
	testkit.CollectLessOften()
	m.Run()
}
