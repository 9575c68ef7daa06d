package durable_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

// claimName gives a name to one owner. Inside once.Do, call it for each event that sets a name, and return its error.
// To free a name, as when an account is closed, delete its row.
//
// On MongoDB, make the name the document's _id, and refuse if the insert returns a duplicate key error.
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

// A row with a unique key enforces a rule that spans owners: no two users have the same name.
func Example_uniqueName() {
	ctx := context.Background()
	folder, err := os.MkdirTemp("", "example-")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(folder) }()
	db, err := sqlite.Open(ctx, filepath.Join(folder, "users.db"), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if _, err := db.DB().ExecContext(ctx, "CREATE TABLE names (name TEXT PRIMARY KEY, owner TEXT UNIQUE)"); err != nil {
		log.Fatal(err)
	}

	rename := func(messageID, owner, name string) error {
		message := once.Message{Handler: "rename", ID: messageID, PublishedNow: true}
		_, err := once.Do(ctx, db, message, func(ctx context.Context, tx *sqlite.Tx) (struct{}, error) {
			users := durable.NewHost(tx, nameMachine, &durable.HostOptions{Create: true})
			inbox := durable.Inbox{ID: messageID, PublishedNow: true}
			_, events, err := users.HandleEvents(ctx, durable.Grant{Owner: owner}, inbox, name)
			if err != nil || len(events) == 0 {
				return struct{}{}, err
			}
			return struct{}{}, claimName(ctx, tx, owner, events[0])
		})
		return err
	}
	fmt.Println(rename("msg-1", "user-1", "ann"))
	if refusal, ok := errors.AsType[*once.RefusedError](rename("msg-2", "user-2", "ann")); ok {
		fmt.Println(refusal.Reason)
	}
	// Output:
	// <nil>
	// the name is taken
}
