package erasure

import (
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Drops finds out which namespaces are being dropped in several transactions. Those would delete the steps of a new job.
type Drops struct {
	read       *table.Read[schema.PropertyRow]
	isPossible bool
}

// FindDrops starts the read. isPossible is false if the database drops a namespace in one transaction, and then the read stays empty.
func FindDrops(isPossible bool) Drops {
	return Drops{read: table.Find(schema.PropertyByName), isPossible: isPossible}
}

// Add asks for a namespace.
func (d Drops) Add(ns countersign.Namespace) {
	if !d.isPossible {
		return
	}
	name := NamespaceProperty(ns)
	if !slices.Contains(d.read.LookUps.Values, any(name)) {
		d.read.Add(schema.PropertyRow{Name: name})
	}
}

// Read returns the read, for the caller to carry out.
func (d Drops) Read() *driver.Read { return &d.read.Read }

// Check returns an error if the namespace is being dropped.
func (d Drops) Check(ns countersign.Namespace) error {
	for row := range d.read.Each {
		if row.Name == NamespaceProperty(ns) {
			return &store.UnavailableError{Reason: "the job's namespace is being dropped"}
		}
	}
	return nil
}
