package record

import (
	"context"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/model"
)

const payloadStartBytes = 200

// AddPayloadStarts sets the PayloadStart of the jobs among items that this view has read.
func (v *View) AddPayloadStarts(ctx context.Context, items []model.Item) error {
	var jobs []occurrence.ReadOccurrence
	itemOf := map[string]*model.Item{}
	for n, i := range items {
		if id, isJob := strings.CutPrefix(string(i.Subject), countersign.JobSubject+"/"); isJob {
			jobs = append(jobs, v.PlaceOf(id))
			itemOf[id] = &items[n]
		}
	}
	starts, err := v.Reader.ReadPayloadStarts(ctx, jobs, payloadStartBytes+1)
	for id, start := range starts {
		if len(start) > payloadStartBytes {
			start = strings.ToValidUTF8(start[:payloadStartBytes], "") + "…"
		}
		itemOf[id].PayloadStart = start
	}
	return err
}
