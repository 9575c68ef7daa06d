package verify

import (
	"context"
	"fmt"
	"math"
	"strings"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var partNamesAfter = table.NewQuery(schema.LetterPartTable, "", "message_key letter_id", table.Show("message_key letter_id"))

func letterName(key, id string) string { return fmt.Sprintf("dead letter %s of message %q", id, key) }

// letters verifies that each whole letter has the content that its id is the hash of. A partial one is still with its broker.
func (v *verifier) letters(ctx context.Context) error {
	for s := table.NewScan(schema.LetterTable, math.MinInt64); ; s.Take() {
		head, err := s.Next(ctx, v.db)
		if head == nil || err != nil {
			return err
		}
		v.looked()
		if head.IsPartial() {
			continue
		}
		_, isIntact, err := ledger.ReadContent(ctx, v.db, *head)
		if err != nil {
			return err
		}
		if !isIntact {
			v.wrong(0, "dead_letter_content", letterName(head.Key, head.ID), "its parts are not the %d bytes that were stored", head.Stored)
		}
	}
}

// strayLetterParts finds content that nobody could find or erase.
func (v *verifier) strayLetterParts(ctx context.Context) error {
	return table.EachPage(ctx, v.db, partNamesAfter, schema.LetterPartRow{}, func(page *table.Read[schema.LetterPartRow]) error {
		heads := table.Find(schema.LetterByID)
		hasHead := map[[2]string]bool{}
		for part := range page.Each {
			v.looked()
			name := [2]string{part.Key, part.Letter}
			if _, isAsked := hasHead[name]; !isAsked {
				hasHead[name] = false
				heads.Add(deadletter.Head{Origin: deadletter.Origin{Key: part.Key}, ID: part.Letter})
			}
		}
		if err := v.db.Read(ctx, &heads.Read); err != nil {
			return err
		}
		for head := range heads.Each {
			hasHead[[2]string{head.Key, head.ID}] = true
		}
		for part := range page.Each {
			if !hasHead[[2]string{part.Key, part.Letter}] {
				v.wrong(0, "row_without_parent", letterName(part.Key, part.Letter), "it has parts, and no row in dead_letters")
			}
		}
		return nil
	})
}

// replayMark verifies a property of the store, if it marks a letter for replay. It need not have a letter, because 1d212f7b deletes
// letters without their marks.
func (v *verifier) replayMark(row schema.PropertyRow) {
	if !strings.HasPrefix(row.Name, schema.ReplaysPrefix) {
		return
	}
	v.looked()
	if _, isIntact := schema.DecodeReplay(row); !isIntact {
		v.wrong(0, "replay_mark", fmt.Sprintf("property %q", row.Name), "it is not the mark of its dead letter")
	}
}

func (v *verifier) failures(ctx context.Context) error {
	return table.Each(ctx, v.db, schema.FailureTable, func(f deadletter.Failure) {
		v.looked()
		if f.Attempts < 1 {
			v.wrong(0, "failed_attempts", fmt.Sprintf("failed attempts of handler %q at message %q", f.Handler, f.ID), "there are none")
		}
	})
}
