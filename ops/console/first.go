package console

import (
	"context"
	"strconv"
	"time"

	"github.com/countersign/countersign/ops"
)

// whoWasFirst returns the acts of other operators that have changed some records: see [ops.WhoWasFirst]. It returns none if they
// can't be read, because the page must still say that nothing was done.
func (s operatorStore) whoWasFirst(ctx context.Context, action ops.Action, after time.Time, items ...ops.Item) []ops.Act {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	first, _ := ops.WhoWasFirst(ctx, s.db, action, items, after)
	return first
}

// knownUntil returns the value of the parameter "known": the time up to which a story has all acts on its record.
func knownUntil(story ops.Story) string {
	known := time.UnixMicro(1)
	if story.Earlier > 0 {
		known = story.Entries[0].At.Add(-time.Microsecond)
	}
	for _, e := range story.Entries {
		if e.Stage == "act" && e.Subject == story.Items[0].Subject {
			known = e.At
		}
	}
	return strconv.FormatInt(known.UnixMicro(), 10)
}

// parseKnown is the inverse of [knownUntil]. It returns zero for a form of an older release, which has no such parameter.
func parseKnown(text string) time.Time {
	micros, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return time.Time{}
	}
	return time.UnixMicro(micros)
}
