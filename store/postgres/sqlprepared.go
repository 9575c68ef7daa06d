package postgres

import (
	"context"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

// # Prepared statements of a connector
//
// database/sql prepares a statement again whenever it takes a connection from the pool, and closes it afterwards. So
// that this costs no round trips, the server describes each text once for all connections, and the statement runs like
// any other. The description makes up for what a statement on the server would do better:
//
//   - It shows which parameters are JSON, which pgx can't tell in the modes exec and simple_protocol.
//   - It shows that a table has changed. pgx's cached statement would then fail once on each connection, and can't be
//     dropped from outside. So the text gets a comment that names its new types, and pgx takes it for another one.
//
// All descriptions are outdated when the connector sends a statement that can change a table, and when a cached
// statement turns out to be stale.

// maxDescribed is how many texts of prepared statements a connector remembers.
const maxDescribed = 1024

// A description is what the server has said about the text of a prepared statement.
type description struct {
	parameters        []uint32 // the OIDs of their types
	shape, firstShape uint64   // hashes of the parameters and the columns: now, and in the text's first description
	generation        int      // of the descriptions, before the server was asked
}

// descriptions are those of a connector. They are safe for concurrent use.
type descriptions struct {
	mu         sync.Mutex
	byText     map[string]description
	generation int
}

// find returns the description of a text if it is current, and otherwise the generation for a new one.
func (d *descriptions) find(text string) (_ description, isCurrent bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if found, ok := d.byText[text]; ok && found.generation == d.generation {
		return found, true
	}
	return description{generation: d.generation}, false
}

func (d *descriptions) add(text string, generation int, answer *pgconn.StatementDescription) description {
	hash := fnv.New64a()
	fmt.Fprintln(hash, answer.ParamOIDs)
	for _, column := range answer.Fields {
		fmt.Fprintln(hash, column.Name, column.DataTypeOID, column.TypeModifier)
	}
	added := description{parameters: answer.ParamOIDs, shape: hash.Sum64(), firstShape: hash.Sum64(), generation: generation}
	d.mu.Lock()
	defer d.mu.Unlock()
	if old, ok := d.byText[text]; ok {
		added.firstShape = old.firstShape
	} else if d.byText == nil || len(d.byText) >= maxDescribed {
		d.byText = map[string]description{}
	}
	d.byText[text] = added
	return added
}

func (d *descriptions) outdate() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.generation++
}

func (d *descriptions) isEmpty() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.byText) == 0
}

// watchSchema outdates the descriptions if a statement that was sent can have changed a table. Those have no arguments.
func (c *driverConn) watchSchema(text string, args []sqldriver.NamedValue) {
	if len(args) == 0 && !c.connector.descriptions.isEmpty() && changesSchema(text) {
		c.hasChangedSchema = true
		c.connector.descriptions.outdate()
	}
}

// changesSchema reports whether one of the statements in sql can change an existing table, view, type or function.
func changesSchema(sql string) bool {
	for sql != "" {
		token, rest := nextToken(sql)
		switch strings.ToUpper(token) {
		case "ALTER", "DROP", "DO":
			return true
		case "CREATE":
			if next, _ := nextToken(rest); strings.EqualFold(next, "OR") {
				return true
			}
		}
		if !strings.Contains(strings.TrimRight(sql, "; \t\r\n"), ";") {
			return false
		}
		for token != ";" && token != "" {
			token, rest = nextToken(rest)
		}
		sql = rest
	}
	return false
}

// Prepare implements [sqldriver.Conn].
func (c *driverConn) Prepare(text string) (sqldriver.Stmt, error) {
	return c.PrepareContext(context.Background(), text)
}

// PrepareContext implements [sqldriver.ConnPrepareContext].
func (c *driverConn) PrepareContext(ctx context.Context, text string) (sqldriver.Stmt, error) {
	described, err := c.describe(ctx, text)
	if err != nil {
		return nil, err
	}
	return driverStmt{conn: c, text: text, parameters: len(described.parameters)}, nil
}

// describe asks the server unless the text has a current description. It fails beside open rows, as pgx's Prepare does.
func (c *driverConn) describe(ctx context.Context, text string) (description, error) {
	conn := c.Conn()
	if conn.IsClosed() {
		return description{}, sqldriver.ErrBadConn
	}
	found, isCurrent := c.connector.descriptions.find(text)
	if isCurrent && !conn.PgConn().IsBusy() {
		return found, nil
	}
	// The question must follow BEGIN and the opening, because it can wait for a lock.
	if !c.hook.admit(ctx, false) {
		return description{}, sqldriver.ErrBadConn
	}
	answer, err := conn.Prepare(ctx, "", text)
	if err != nil {
		return description{}, err
	}
	return c.connector.descriptions.add(text, found.generation, answer), nil
}

// A driverStmt is a prepared statement of a [driverConn]. It has nothing on the server.
type driverStmt struct {
	conn       *driverConn
	text       string
	parameters int
}

var errWithoutContext = errors.New("postgres: the driver's statements need a context: call ExecContext or QueryContext")

// Close implements [sqldriver.Stmt].
func (driverStmt) Close() error { return nil }

// NumInput implements [sqldriver.Stmt].
func (s driverStmt) NumInput() int { return s.parameters }

// Exec implements [sqldriver.Stmt]. database/sql never calls it, and pgx's driver refuses it, too.
func (driverStmt) Exec([]sqldriver.Value) (sqldriver.Result, error) { return nil, errWithoutContext }

// Query implements [sqldriver.Stmt], as Exec does.
func (driverStmt) Query([]sqldriver.Value) (sqldriver.Rows, error) { return nil, errWithoutContext }

// ExecContext implements [sqldriver.StmtExecContext].
func (s driverStmt) ExecContext(ctx context.Context, args []sqldriver.NamedValue) (sqldriver.Result, error) {
	return runPrepared(ctx, s, args, s.conn.ExecContext)
}

// QueryContext implements [sqldriver.StmtQueryContext].
func (s driverStmt) QueryContext(ctx context.Context, args []sqldriver.NamedValue) (sqldriver.Rows, error) {
	return runPrepared(ctx, s, args, s.conn.QueryContext)
}

// runPrepared sends a statement as its description demands. If pgx's cached statement is stale, the server has not run
// it. So it is sent once more, unless the error has failed a transaction.
func runPrepared[Result any](
	ctx context.Context, s driverStmt, args []sqldriver.NamedValue,
	send func(context.Context, string, []sqldriver.NamedValue) (Result, error),
) (result Result, err error) {
	conn := s.conn.Conn()
	if conn.PgConn().IsBusy() {
		return send(ctx, s.text, args) // it fails as any statement does beside open rows
	}
	for range 2 {
		var described description
		if described, err = s.conn.describe(ctx, s.text); err != nil {
			break
		}
		text, sent := s.text, args
		if described.shape != described.firstShape {
			text += fmt.Sprintf("\n/* types %x */", described.shape)
		}
		if s.conn.connector.lacksTypes {
			sent = encodeJSON(conn.TypeMap(), described.parameters, args)
		}
		if result, err = send(ctx, text, sent); !isStaleStatement(err) {
			break
		}
		s.conn.connector.descriptions.outdate()
		if conn.PgConn().TxStatus() != 'I' {
			break
		}
	}
	return result, err
}

// isStaleStatement reports whether a statement's columns have changed since pgx cached it, in the mode cache_statement
// or cache_describe. The server's messages can be in any language, so it goes by the function in the error.
func isStaleStatement(err error) bool {
	e := serverError(err)
	return e != nil && (e.Routine == "RevalidateCachedQuery" || e.Routine == "PortalSetResultFormat")
}

// encodeJSON returns the arguments with those for json and jsonb parameters as text. pgx would otherwise go by their Go
// types, and take a []byte for a bytea. An argument that can't be encoded stays, so that pgx decides about it.
//
// Arguments of other types stay too, so that they mean the same as in a statement that is not prepared. For example,
// pgx converts a time to UTC in these modes, while the encoding for a timestamp or a date would keep its local clock.
func encodeJSON(types *pgtype.Map, parameters []uint32, args []sqldriver.NamedValue) []sqldriver.NamedValue {
	args = slices.Clone(args)
	for i := range min(len(args), len(parameters)) {
		if isOption(args[i].Value) {
			break
		}
		if parameters[i] != pgtype.JSONOID && parameters[i] != pgtype.JSONBOID {
			continue
		}
		switch text, err := types.Encode(parameters[i], pgtype.TextFormatCode, args[i].Value, []byte{}); {
		case err != nil:
		case text == nil:
			args[i].Value = nil
		default:
			args[i].Value = string(text)
		}
	}
	return args
}
