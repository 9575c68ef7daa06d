package readmodels

import (
	"context"
	"database/sql"
	"encoding/json"
	"strconv"
)

// Added is the only event. Its JSON has about 100 bytes.
type Added struct {
	Item, Note string
	Cents      int
}

var (
	added        = Added{Item: "a book about databases", Note: "please leave it with the neighbours", Cents: 1999}
	addedJSON, _ = json.Marshal(added)
)

func cartID(n int) string { return "cart-" + strconv.Itoa(n) }

// sales are new rows of the read model, which has one for each event. All sides write them with the same statements.
type sales struct {
	carts []string
	cents []int
}

const insertSalesOnPostgres = "INSERT INTO sales SELECT * FROM unnest($1::text[], $2::int[])"

func (s *sales) add(cart string, e Added) {
	s.carts, s.cents = append(s.carts, cart), append(s.cents, e.Cents)
}

func (s *sales) addJSON(cart string, content []byte) error {
	var e Added
	err := json.Unmarshal(content, &e)
	s.add(cart, e)
	return err
}

func (s *sales) insertOnSQLite(ctx context.Context, tx *sql.Tx) error {
	insert, err := tx.PrepareContext(ctx, "INSERT INTO sales VALUES (?, ?)")
	if err != nil {
		return err
	}
	defer insert.Close()
	for i, cart := range s.carts {
		if _, err := insert.ExecContext(ctx, cart, s.cents[i]); err != nil {
			return err
		}
	}
	return nil
}
