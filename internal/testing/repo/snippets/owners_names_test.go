package snippets_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

const namesTable = "CREATE TABLE names (name TEXT PRIMARY KEY, owner TEXT UNIQUE)"

// claimName is a copy from durable/example_names_test.go.
func claimName(ctx context.Context, tx *sqlite.Tx, owner, name string) error {
	if _, err := tx.SQL.ExecContext(ctx, "DELETE FROM names WHERE owner = ?", owner); err != nil { // its old name
		return err
	}
	const insert = "INSERT INTO names VALUES (?, ?) ON CONFLICT DO NOTHING RETURNING name"
	err := tx.SQL.QueryRowContext(ctx, insert, name, owner).Scan(&name)
	if errors.Is(err, sql.ErrNoRows) {
		return once.Refuse(errors.New("the name is taken")) // also rolls back the events
	}
	return err
}

// nameMachine has a user's name as its state, its command and its event.
var nameMachine = durable.Machine[string, string, string]{
	IDPrefix: "user-",
	Version:  1,
	Apply:    func(_, name string) string { return name },
	Decide: func(_, name string) (durable.Decision[string], error) {
		return durable.Decision[string]{Events: []string{name}}, nil
	},
}

func renameMessage(id, owner, name string) recipe.Message {
	return handledOnce(id, func(ctx context.Context, tx *sqlite.Tx) error {
		users := durable.NewHost(tx, nameMachine, &durable.HostOptions{Create: true})
		inbox := durable.Inbox{ID: id, PublishedNow: true}
		_, events, err := users.HandleEvents(ctx, durable.Grant{Owner: owner}, inbox, name)
		if err != nil || len(events) == 0 {
			return err
		}
		return claimName(ctx, tx, owner, events[0])
	})
}

// compareNames lists the name of each user by its events and by its row.
func compareNames(p *recipe.Process) (entries []string, _ error) {
	ctx := context.Background()
	for _, owner := range []string{"user-1", "user-2"} {
		state, _, err := durable.NewHost(p.DB, nameMachine, nil).State(ctx, owner)
		if err != nil {
			return nil, err
		}
		var row string
		if err := p.SQL.QueryRowContext(ctx, "SELECT name FROM names WHERE owner = ?", owner).Scan(&row); err != nil {
			return nil, err
		}
		entries = append(entries, fmt.Sprintf("%s has the row %s", state, row))
	}
	return entries, nil
}

// Two users compete for the name bob. The name ann is free afterwards only if its holder has won.
func TestRecipeUniqueName(t *testing.T) {
	recipe.Recipe{
		Tables: namesTable,
		Steps: []recipe.Step{
			recipe.At(0, renameMessage("1", "user-1", "ann")),
			recipe.At(3*time.Hour, renameMessage("2", "user-1", "bob"), renameMessage("3", "user-2", "bob")),
			recipe.At(6*time.Hour, renameMessage("4", "user-2", "ann")),
		},
		Read: compareNames,
		Want: []string{"ann has the row ann", "bob has the row bob"},
	}.Check(t)
}
