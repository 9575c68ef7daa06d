package ledger

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var evidenceWaiting = table.NewQuery(schema.EvidenceTable, "", "waiting_at message_key")

// listWaiting returns a page of the index of waiting deliveries. Its cursor is a time, a space and a key.
func (l *Ledger) listWaiting(ctx context.Context, req ack.ListEvidence) (ack.Page, error) {
	after := schema.EvidenceRow{WaitingAt: time.UnixMicro(math.MinInt64)}
	if req.After != "" {
		at, key, _ := strings.Cut(req.After, " ")
		micros, err := strconv.ParseInt(at, 10, 64)
		if err != nil || time.UnixMicro(micros).IsZero() {
			return ack.Page{}, &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
		}
		after = schema.EvidenceRow{WaitingAt: time.UnixMicro(micros), Key: key}
	}
	found := table.Find(evidenceWaiting, after)
	found.Limit = cmp.Or(req.Limit, ack.DefaultPageLimit)
	records, err := readRecords(ctx, l, found)
	if err != nil {
		return ack.Page{}, err
	}
	page := ack.Page{Records: []ack.Record{}}
	for _, r := range records {
		if !schema.WaitingAt(r).IsZero() { // else the backfill has not come to it yet
			page.Records = append(page.Records, r)
		}
	}
	if len(records) == found.Limit {
		last := found.Row(found.Limit - 1)
		page.Next = fmt.Sprintf("%d %s", last.WaitingAt.UnixMicro(), last.Key)
	}
	return page, nil
}
