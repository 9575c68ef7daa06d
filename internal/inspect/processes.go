package inspect

import (
	"time"

	"github.com/countersign/countersign/internal/registry"
)

// A Process is the row of a process or of a remote worker. An operating system's process has one for each store that it has opened.
type Process struct {
	Instance string // the same in all rows of an operating system's process; empty for a remote worker
	Name     string
	Program  string // of a remote worker
	Host     string
	PID      int
	Version  string
	Library  string
	IsRemote bool

	SeenAt   time.Time
	IsSilent bool // it has missed its time to write the row

	Duties         []registry.Duty
	Workers        []string // the names in the leases of its jobs
	HasMoreWorkers bool
}
