package main

import (
	"context"
	"database/sql"
	"errors"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
)

// This file has the life of a run: a row of the table runs, and the agent's flow with the same id.
// A user can repeat start, decide and stop, in any process.

var errConflict = errors.New("an earlier request has said something else")

// start stores the prompt and starts the agent. The id must come from the request.
func (s *service) start(ctx context.Context, run, prompt string) error {
	return s.db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		// A repeated request stops here. Start would refuse it if a deployment had changed the budget meanwhile.
		var earlier string
		err := tx.SQL.QueryRowContext(ctx, "SELECT text FROM transcript WHERE run = ? AND turn = 0", run).Scan(&earlier)
		if err == nil && earlier != prompt {
			return errConflict
		}
		if !errors.Is(err, sql.ErrNoRows) {
			return err
		}

		if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO runs VALUES (?, 'running', 0)", run); err != nil {
			return err
		}
		const savePrompt = "INSERT INTO transcript (run, turn, position, role, text) VALUES (?, 0, 0, 'user', ?)"
		if _, err := tx.SQL.ExecContext(ctx, savePrompt, run, prompt); err != nil {
			return err
		}
		_, err = agent.Start(ctx, tx, Task{Budget: s.budget}, &occurrence.RecordOptions{ID: run})
		return err
	})
}

// decide approves or denies a call that the model has proposed. The first decision stands.
func (s *service) decide(ctx context.Context, run, callID string, isApproved bool) error {
	decision := "denied"
	if isApproved {
		decision = "approved"
	}
	return s.db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		const update = `UPDATE transcript SET approval = CASE approval WHEN 'pending' THEN ? ELSE approval END
			WHERE run = ? AND call_id = ? AND approval <> '' RETURNING approval`
		var stored string
		if err := tx.SQL.QueryRowContext(ctx, update, decision, run, callID).Scan(&stored); err != nil {
			return err
		}
		if stored != decision {
			return errConflict
		}
		_, err := approval(callID).SendOnce(ctx, tx, agent.Ref(run), callID, isApproved)
		return err
	})
}

// stop marks the row itself, because the agent's undo can wait for a throttled child, and there is none between turns.
func (s *service) stop(ctx context.Context, run string) error {
	return s.db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		if err := agent.Ref(run).Cancel(ctx, tx, "the user has pressed stop"); err != nil {
			return err // a *flow.TooLateError if the agent has finished
		}
		return markStopped(ctx, tx, run)
	})
}

// begin counts the turn in the run's row. It returns the run's id for its undo, markStopped. That marks the row if
// the agent fails, or if an operator cancels it during a turn.
func (t Turn) begin(ctx context.Context, tx *sqlite.Tx) (string, error) {
	_, err := tx.SQL.ExecContext(ctx, "UPDATE runs SET turn = ? WHERE id = ?", t.Number, t.Run)
	return t.Run, err
}

func markStopped(ctx context.Context, tx *sqlite.Tx, run string) error {
	_, err := tx.SQL.ExecContext(ctx, "UPDATE runs SET state = 'stopped' WHERE id = ?", run)
	return err
}

func (t Turn) markDone(ctx context.Context, tx *sqlite.Tx) (struct{}, error) {
	_, err := tx.SQL.ExecContext(ctx, "UPDATE runs SET state = 'done' WHERE id = ?", t.Run)
	return struct{}{}, err
}

// Progress is what a user sees of a run.
type Progress struct {
	State    string // running, done or stopped
	Turn     int
	Messages []Message
}

// readProgress returns a run's state, and its messages from firstTurn on. Those before Progress.Turn no longer change.
func (s *service) readProgress(ctx context.Context, run string, firstTurn int) (Progress, error) {
	// An operator's cancellation between two turns finds no undo, so the row misses it. Result's error is either the
	// flow's own, or leaves the row to answer alone.
	_, hasEnded, _ := agent.Ref(run).Result(ctx, s.db)

	var p Progress
	err := s.db.DB().QueryRowContext(ctx, "SELECT state, turn FROM runs WHERE id = ?", run).Scan(&p.State, &p.Turn)
	if err != nil {
		return Progress{}, err
	}
	if hasEnded && p.State == "running" {
		p.State = "stopped"
	}
	p.Messages, err = s.readMessages(ctx, run, firstTurn, p.Turn)
	return p, err
}
