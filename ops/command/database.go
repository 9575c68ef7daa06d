package command

import (
	"cmp"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/operating/connstring"
	"github.com/countersign/countersign/ops/internal/filterfield"
)

// The variables that name the database, in the order in which they count.
const (
	databaseVariable = "COUNTERSIGN_DATABASE"
	commonVariable   = "DATABASE_URL"
)

// databaseOfEnvironment returns the database that a variable names, or "".
func databaseOfEnvironment() (name, variable string) {
	for _, variable := range []string{databaseVariable, commonVariable} {
		if name := strings.TrimRight(os.Getenv(variable), "\r\n"); name != "" { // as from a file that Windows has written
			return name, variable
		}
	}
	return "", ""
}

// checkConnectionStrings refuses a connection string that would be taken for a file, an id or a name. All of those are printed.
func (c *call) checkConnectionStrings() error {
	isServer := func(value string) bool { return c.names.HasPassword(value, c.database) }
	isMisplaced := func(arg string) bool {
		hasPassword := connstring.HasPasswordInURL(arg) || connstring.HasPasswordSetting(arg) || isServer(arg)
		return hasPassword && !isSubject(arg)
	}
	values := []string{c.tables, c.operator, c.reason, c.seen, c.evidence, c.tenant, c.listen, c.step, c.failure}
	for _, field := range filterfield.All {
		if !field.IsSearch { // an operator can search for an error that quotes a connection string
			values = append(values, field.Format(c.filterFlags, time.RFC3339))
		}
	}
	if slices.ContainsFunc(c.args, isMisplaced) || slices.ContainsFunc(values, isServer) {
		return c.misused("a connection string must be one argument, before the others")
	}
	if err := c.names.Check(c.database); err != nil {
		return c.misused(cmp.Or(c.variable, "the connection string") + " " + err.Error())
	}
	return nil
}

// hideArguments returns a message without the arguments that can have a password. It is for mistakes that are found before it is
// known which argument is the database.
func (c *call) hideArguments(message string, args []string) string {
	message = connstring.Hide(message, args)
	for _, arg := range args {
		if strings.Contains(arg, "@") {
			message = c.names.Hide(message, arg)
		}
	}
	return message
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
