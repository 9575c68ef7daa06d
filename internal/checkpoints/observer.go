package checkpoints

import (
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/reserved"
)

// ObserverPrefix begins the names of the observers of the feed that projections use.
const ObserverPrefix = "projection/"

// Feed returns the sequence that tells which owners have changed.
func Feed() eventlog.Sequence {
	owners := countersign.Namespace{EventStore: reserved.FeedStore, Name: "owners"}
	return eventlog.Sequence{Namespace: owners, Name: eventlog.DefaultSequence}
}

// IsProjection reports whether an observer is that of a projection.
func IsProjection(key eventlog.ObserverKey) bool {
	return key.Sequence.Named() == Feed() && strings.HasPrefix(key.Name, ObserverPrefix)
}
