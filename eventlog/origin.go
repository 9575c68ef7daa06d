package eventlog

import (
	"net/url"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/reserved"
)

// tenant returns the namespace that the observer works for. The feed has the owners of all tenants.
func (k ObserverKey) tenant() string {
	if k.Sequence.Namespace.EventStore == reserved.FeedStore {
		return ""
	}
	return k.Sequence.Namespace.Name
}

// partitionSubjects returns a function that names the observer's partition of a source. It escapes the other names only once.
func (k ObserverKey) partitionSubjects() func(source string) countersign.Subject {
	sequence := k.Sequence.Named()
	prefix := countersign.NewSubject(countersign.PartitionSubject, sequence.Namespace.EventStore, sequence.Namespace.Name, sequence.Name, k.Name, "")
	return func(source string) countersign.Subject { return prefix + countersign.Subject(url.PathEscape(source)) }
}
