package postgres

import (
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/countersign/countersign/store"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

var (
	settingName = regexp.MustCompile(`^[\pL\w.$]+$`)
	credentials = regexp.MustCompile(`(?i)(password|pwd)\s*=|://.*@`)
)

// misread reports whether a part of the password may have been taken for a name or a setting. The
// errors of pgx and of the server show those.
func misread(dsn string, config *pgx.ConnConfig) bool {
	isURL := strings.HasPrefix(dsn, "postgres://") || strings.HasPrefix(dsn, "postgresql://")
	if isURL && strings.ContainsAny(config.Database, "@/") {
		return true
	}
	for name, value := range config.RuntimeParams {
		if !settingName.MatchString(name) || name != "options" && credentials.MatchString(value) {
			return true
		}
	}
	hosts := []string{config.Host}
	for _, f := range config.Fallbacks {
		hosts = append(hosts, f.Host)
	}
	for _, host := range hosts {
		if !strings.HasPrefix(host, "/") && strings.LastIndex(host, "@") > 0 {
			return true
		}
	}
	return slices.ContainsFunc(append(hosts, config.User, config.Database), credentials.MatchString)
}

// hideSetting replaces the server's refusal of a setting in the connection string. What follows a space
// or an & in a password is taken for a setting, and the server quotes it.
func hideSetting(err error) error {
	e := serverError(err)
	if e == nil || !errors.As(err, new(*pgconn.ConnectError)) {
		return err
	}
	// An unknown name, an invalid name, a syntax error, and an invalid value; or the refusal of a pooler.
	if slices.Contains([]string{"42704", "42602", "42601", "22023"}, e.Code) || strings.Contains(e.Message, "startup parameter") {
		return &store.UnusableError{Reason: "the server refuses a setting of the connection string (SQLSTATE " + e.Code + "); its log says which"}
	}
	return err
}
