package server

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/countersign/countersign"
)

// The limits that store.proto states, apart from those of every store and those on lists, which the codecs check.
const (
	// maxPageBytes is for snapshots and pages of events. Like jobhost.RemoteClaimBytes for claims, it leaves room below
	// the 4 MiB that gRPC clients read by default.
	maxPageBytes = 3 << 20
	// maxResponseBytes is for the reads that have no pages.
	maxResponseBytes = 32 << 20

	maxCauseBytes = 8 << 10 // the longest subject has five escaped names

	longestWait    = time.Minute
	shortestPeriod = 100 * time.Millisecond // between two snapshots

	// defaultMaxStreams is for each caller. It lets two thousand workers reconnect before their old streams are found broken.
	defaultMaxStreams = 4_000
	maxObservers      = 64    // of each caller, because each one reads the database
	maxFlowWaits      = 1_000 // likewise, but they read much less
)

// checkResponse returns a [*countersign.LimitError] if the response of a read is too large. To cut it would be worse: a receipt that
// is left out looks like an effect that has not happened.
func checkResponse(m proto.Message) error {
	if size := proto.Size(m); size > maxResponseBytes {
		return &countersign.LimitError{Field: "response", Unit: "bytes", Limit: maxResponseBytes, Actual: int64(size)}
	}
	return nil
}

// countFitting returns how many of the first items fit into a page.
func countFitting[Item proto.Message](items []Item) int {
	const pageBytes, itemBytes = 64, 6 // for the page's own fields, and for the tag and the length of an item
	room := maxPageBytes - pageBytes
	for i, item := range items {
		room -= proto.Size(item) + itemBytes
		if room < 0 {
			return i
		}
	}
	return len(items)
}
