package inspector

import (
	"context"
	"strings"

	"github.com/countersign/countersign/ack"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	handlersAfter = table.NewQuery(schema.AnswerTable, "", "handler", table.Show("handler"))
	messagesAfter = table.NewQuery(schema.AnswerTable, "handler", "message_id", table.Show("handler message_id"))
	keysAfter     = table.NewQuery(schema.EvidenceTable, "", "message_key", table.Show("message_key"))
	evidenceByKey = table.NewQuery(schema.EvidenceTable, "message_key", "")
	evidenceKey   = table.With(evidenceByKey, table.Show("message_key"))
	refusedAfter  = table.NewQuery(schema.RefusedTable, "", "message_key", table.Show("message_key"))
	refusedOf     = table.NewQuery(schema.RefusedTable, "message_key", "")
	someAnswers   = table.With(schema.AnswerByID, table.MaxBytes(mostAnswerBytes))
)

const (
	mostGroups      = 200     // handlers, and scopes of gates, that a search looks at
	mostAnswerBytes = 8 << 20 // that it reads
)

// FindByPrefix implements [inspect.Reader].
func (in *inspector) FindByPrefix(ctx context.Context, prefix string, limit int) (found inspect.Found, err error) {
	found.Owners, err = in.ownersWith(ctx, prefix, prefix, limit)
	if err != nil {
		return found, err
	}
	ofKey := reserved.OwnerOfKey(prefix)
	ofKeys, err := in.ownersWith(ctx, ofKey, ofKey, limit)
	if err != nil {
		return found, err
	}
	found.Owners = append(found.Owners, ofKeys...)
	found.Owners = found.Owners[:min(len(found.Owners), limit)]
	found.Messages, err = in.messagesWith(ctx, prefix, limit)
	if err != nil {
		return found, err
	}
	found.Deliveries, err = in.deliveriesWith(ctx, prefix, limit)
	return found, err
}

// messagesWith goes from one handler to the next along the primary key.
func (in *inspector) messagesWith(ctx context.Context, prefix string, limit int) (found []once.Answered, err error) {
	prefixes := []string{prefix, inspect.WithoutCaller(prefix)}
	ids := table.Find(messagesAfter)
	ids.Limit = limit
	var after schema.AnswerRow
	for range mostGroups {
		next := table.Find(handlersAfter, after)
		next.Limit = 1
		if err := in.db.Read(ctx, &next.Read); err != nil {
			return nil, err
		}
		if next.Found.Len() == 0 {
			break
		}
		after = next.Row(0)
		for _, after.ID = range prefixes {
			ids.Add(after)
		}
	}
	if err := in.db.Read(ctx, &ids.Read); err != nil {
		return nil, err
	}
	answers := table.Find(someAnswers)
	isAsked := map[once.Key]bool{}
	for row := range ids.Each {
		matches := strings.HasPrefix(row.ID, prefixes[0]) || strings.HasPrefix(row.ID, prefixes[1])
		if matches && !isAsked[row.Key] && len(isAsked) < limit {
			isAsked[row.Key] = true
			answers.Add(row)
		}
	}
	if err := in.db.Read(ctx, &answers.Read); err != nil {
		return nil, err
	}
	for row := range answers.Each {
		found = append(found, once.Answered{Record: row.Record, At: row.AnsweredAt})
	}
	return found, nil
}

// deliveriesWith finds the keys that begin with prefix, with or without the scope of their gate.
func (in *inspector) deliveriesWith(ctx context.Context, prefix string, limit int) (found []ack.Record, err error) {
	scopes, err := gateScopes(ctx, in.db, keysAfter, evidenceRow, func(r schema.EvidenceRow) string { return r.Key })
	if err != nil {
		return nil, err
	}
	whole := table.Find(evidenceKey, evidenceRow(prefix)) // with its scope
	keys := table.Find(keysAfter, evidenceRow(prefix))
	keys.Limit = limit
	for _, scope := range scopes {
		keys.Add(evidenceRow(scope + ":" + prefix))
	}
	if err := in.db.Read(ctx, &whole.Read, &keys.Read); err != nil {
		return nil, err
	}
	records := table.Find(evidenceByKey)
	isAsked := map[string]bool{}
	for _, row := range append(whole.Rows(), keys.Rows()...) {
		_, id, _ := strings.Cut(row.Key, ":")
		if (strings.HasPrefix(row.Key, prefix) || strings.HasPrefix(id, prefix)) && !isAsked[row.Key] && len(isAsked) < limit {
			isAsked[row.Key] = true
			records.Add(row)
		}
	}
	if err := in.db.Read(ctx, &records.Read); err != nil {
		return nil, err
	}
	now, err := in.db.Now(ctx)
	if err != nil {
		return nil, err
	}
	for row := range records.Each {
		record, err := row.Decode(eventrules.Microseconds(now))
		if err != nil {
			return nil, err
		}
		found = append(found, record)
	}
	return found, nil
}

func evidenceRow(key string) schema.EvidenceRow { return schema.EvidenceRow{Key: key} }

func refusedRow(key string) (row schema.RefusedRow) {
	row.Key = key
	return row
}

// FindRefused implements [inspect.Reader].
func (in *inspector) FindRefused(ctx context.Context, key string) (found []ack.RefusedDelivery, err error) {
	scopes, err := gateScopes(ctx, in.db, refusedAfter, refusedRow, func(r schema.RefusedRow) string { return r.Key })
	if err != nil {
		return nil, err
	}
	read := table.Find(refusedOf)
	read.Limit = 1
	for _, scope := range scopes {
		read.Add(refusedRow(scope + ":" + key))
	}
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.Each {
		found = append(found, row.RefusedDelivery)
	}
	return found, nil
}

// gateScopes goes from one scope to the next along the primary key of a table of the ledger.
func gateScopes[R any](ctx context.Context, db driver.Reader, query *table.Query[R], rowOf func(key string) R, keyOf func(R) string) (scopes []string, err error) {
	after := ""
	for range mostGroups {
		next := table.Find(query, rowOf(after))
		next.Limit = 1
		if err := db.Read(ctx, &next.Read); err != nil || next.Found.Len() == 0 {
			return scopes, err
		}
		after = keyOf(next.Row(0))
		if scope, _, ofGate := strings.Cut(after, ":"); ofGate {
			scopes = append(scopes, scope)
			after = scope + ";" // the character after the colon
		}
	}
	return scopes, nil
}
