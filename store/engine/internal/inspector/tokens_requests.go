package inspector

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// FindRequestsByKey implements [inspect.Reader]. The id of a request begins with its caller, so no index leads from its
// key to it.
func (in *inspector) FindRequestsByKey(ctx context.Context, key string, limit int) (found []countersign.Subject, err error) {
	collect := func(rows []schema.AnswerRow) ([]countersign.Subject, error) {
		limit -= len(rows)
		for _, row := range rows {
			if inspect.HasRequestKey(row.ID, key) {
				found = append(found, countersign.NewSubject(countersign.MessageSubject, row.Handler, row.ID))
			}
		}
		return nil, nil // other callers can have the same key
	}
	var after schema.AnswerRow
	for n := 0; n < mostGroups && limit > 0; n++ {
		next := table.Find(handlersAfter, after)
		next.Limit = 1
		if err := in.db.Read(ctx, &next.Read); err != nil {
			return nil, err
		}
		if next.Found.Len() == 0 || next.Row(0).Handler >= "[" { // the character after the capitals, with which routes begin
			break
		}
		after = next.Row(0)
		if !inspect.IsRoute(after.Handler) {
			continue
		}
		if _, err := findInRows(ctx, in.db, []rowSearch[schema.AnswerRow]{{messagesAfter, after, limit}}, collect); err != nil {
			return nil, err
		}
	}
	return found, nil
}

// requestsOf returns the HTTP requests with a key that have recorded some of these jobs. That finds a recent request among any number
// of old ones.
func requestsOf(jobs []occurrence.Occurrence, key string) (found []countersign.Subject) {
	for _, o := range jobs {
		kind, names, err := o.Cause.Parse()
		if err == nil && kind == countersign.MessageSubject && inspect.HasRequestKey(names[1], key) {
			found = append(found, o.Cause)
		}
	}
	return found
}
