package main

import (
	"context"
	"log/slog"
	"time"

	"github.com/countersign/countersign/store/sqlite"
)

// refreshInterval is how often a worker writes an unfinished answer, and how often a stream reads the transcript.
const refreshInterval = 200 * time.Millisecond

const (
	// saveText leaves a finished answer alone, because a worker that has lost its lease can still write drafts.
	saveText = `INSERT INTO transcript (run, turn, position, role, text, cents, is_draft)
		VALUES (?, ?, 0, 'model', ?, ?, ?) ON CONFLICT (run, turn, position) DO UPDATE
		SET text = excluded.text, cents = excluded.cents, is_draft = excluded.is_draft WHERE transcript.is_draft`

	saveCall = `INSERT INTO transcript (run, turn, position, role, call_id, tool, input, approval, is_draft)
		VALUES (?, ?, ?, 'tool', ?, ?, ?, ?, TRUE)`

	saveOutput = `UPDATE transcript SET text = ?, is_draft = FALSE WHERE run = ? AND call_id = ? AND is_draft`
)

// A Message is a row of the transcript. Turn 0 has the prompt. A later turn has the model's answer, and then its calls.
type Message struct {
	Turn, Position int
	Role           string // user, model or tool
	Text           string // for a tool, its output
	Cents          int
	IsDraft        bool // Text can still change

	CallID, Tool, Input string
	Approval            string // pending, approved or denied; empty if the call needs none
}

// draftWriter returns a function that stores the whole text that an attempt has received so far. It replaces the
// draft, so a repeated attempt doesn't show its text twice.
func (s *service) draftWriter(ctx context.Context, turn Turn) func(text string) {
	var writtenAt time.Time
	return func(text string) {
		if time.Since(writtenAt) < refreshInterval {
			return
		}
		if _, err := s.db.DB().ExecContext(ctx, saveText, turn.Run, turn.Number, text, 0, true); err != nil {
			slog.WarnContext(ctx, "a draft could not be saved", "error", err) // no reason to give up a paid call
		}
		writtenAt = time.Now()
	}
}

// saveAnswer returns the step that replaces the turn's draft with the answer and its calls.
func (t Turn) saveAnswer(answer Answer) func(context.Context, *sqlite.Tx) (struct{}, error) {
	return func(ctx context.Context, tx *sqlite.Tx) (struct{}, error) {
		for i, call := range answer.Calls {
			decision := ""
			if call.NeedsApproval {
				decision = "pending"
			}
			_, err := tx.SQL.ExecContext(ctx, saveCall, t.Run, t.Number, i+1, call.ID, call.Tool, call.Input, decision)
			if err != nil {
				return struct{}{}, err
			}
		}
		_, err := tx.SQL.ExecContext(ctx, saveText, t.Run, t.Number, answer.Text, answer.Cents, false)
		return struct{}{}, err
	}
}

func (s *service) readMessages(ctx context.Context, run string, firstTurn, lastTurn int) ([]Message, error) {
	const query = `SELECT turn, position, role, text, cents, is_draft, call_id, tool, input, approval
		FROM transcript WHERE run = ? AND turn BETWEEN ? AND ? ORDER BY turn, position`
	rows, err := s.db.DB().QueryContext(ctx, query, run, firstTurn, lastTurn)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	var messages []Message
	for rows.Next() {
		var m Message
		err := rows.Scan(&m.Turn, &m.Position, &m.Role, &m.Text, &m.Cents, &m.IsDraft,
			&m.CallID, &m.Tool, &m.Input, &m.Approval)
		if err != nil {
			return nil, err
		}
		messages = append(messages, m)
	}
	return messages, rows.Err()
}
