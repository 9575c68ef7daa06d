package labels

import (
	"context"
	"math"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	jobsAfter     = table.NewQuery(schema.OccurrenceTable, "queue_key", "number", table.Show("queue_key number trigger_id phase"))
	messagesAfter = table.NewQuery(schema.OutboxTable, "", "owner_key effect_id", table.Show("owner_key effect_id kind committed_at"))
	lettersAfter  = table.NewQuery(schema.LetterTable, "", "message_key letter_id")
)

// ownHandlers begins the names under which the library stores answers of its own.
const ownHandlers = "countersign:"

// A census counts the records without a subject. It collects their keys, and looks up the labels of a page at a time.
type census struct {
	db      driver.Reader
	pending map[inspect.LabelledKey]string // with the name of each record's group
	counts  map[inspect.Unlabelled]int
}

// CountUnlabelled implements [inspect.Labels].
func CountUnlabelled(ctx context.Context, db driver.Reader) (map[inspect.Unlabelled]int, error) {
	c := &census{db: db, pending: map[inspect.LabelledKey]string{}, counts: map[inspect.Unlabelled]int{}}
	for _, count := range []func(context.Context) error{c.answers, c.jobs, c.messages, c.letters} {
		if err := count(ctx); err != nil {
			return nil, err
		}
	}
	return c.counts, nil
}

func (c *census) countPending(ctx context.Context) error {
	found := table.Find(schema.LabelByKey)
	for key := range c.pending {
		found.Add(schema.LabelRow{LabelledKey: key})
	}
	if err := c.db.Read(ctx, &found.Read); err != nil {
		return err
	}
	labels := schema.LabelsByKey(found)
	for key, name := range c.pending {
		if labels[key].Subject == "" {
			c.counts[inspect.Unlabelled{Kind: key.Kind, Name: name}]++
		}
	}
	clear(c.pending)
	return nil
}

// answers reads whole rows, because only its content tells an erased answer or a link from another.
func (c *census) answers(ctx context.Context) error {
	for scan := table.NewScan(schema.AnswerTable, math.MinInt64); ; scan.Take() {
		row, err := scan.Next(ctx, c.db)
		if err != nil {
			return err
		}
		if row == nil {
			return c.countPending(ctx)
		}
		_, _, isLink := handlertx.Follow(row.ID, row.Answer)
		if len(row.Answer) > 0 && !isLink && !strings.HasPrefix(row.Handler, ownHandlers) {
			c.pending[schema.AnswerLabelKey(*row)] = row.Handler
		}
		if len(c.pending) == table.PageRows {
			if err := c.countPending(ctx); err != nil {
				return err
			}
		}
	}
}

func (c *census) jobs(ctx context.Context) error {
	scopes := map[int64]countersign.Scope{}
	if err := table.Each(ctx, c.db, schema.QueueTable, func(row schema.QueueRow) { scopes[row.Key] = row.Scope }); err != nil {
		return err
	}
	for queue, scope := range scopes {
		err := table.EachPage(ctx, c.db, jobsAfter, schema.OccurrenceRowAt(queue, 0), func(page *table.Read[schema.OccurrenceRow]) error {
			for row := range page.Each {
				if row.Phase < schema.Pruned { // an erased job counts as pruned
					c.pending[schema.JobLabelKey(scope, row.Number)] = row.Trigger
				}
			}
			return c.countPending(ctx)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *census) messages(ctx context.Context) error {
	return table.EachPage(ctx, c.db, messagesAfter, schema.EffectRow{Owner: math.MinInt64}, func(page *table.Read[schema.EffectRow]) error {
		rows := page.Rows()
		owners, err := schema.OwnersOf(ctx, c.db, schema.OwnerByKey, rows)
		if err != nil {
			return err
		}
		for _, row := range rows {
			if owner := owners[row.Owner].ID; owner != "" {
				c.pending[schema.MessageLabelKey(owner, row)] = row.Kind
			}
		}
		return c.countPending(ctx)
	})
}

func (c *census) letters(ctx context.Context) error {
	return table.EachPage(ctx, c.db, lettersAfter, deadletter.Head{}, func(page *table.Read[deadletter.Head]) error {
		for head := range page.Each {
			c.pending[schema.LetterLabelKey(head)] = head.Consumer()
		}
		return c.countPending(ctx)
	})
}
