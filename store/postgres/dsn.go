package postgres

import (
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

var (
	settingName = regexp.MustCompile(`^[\pL\w.$]+$`)
	credentials = regexp.MustCompile(`(?i)(password|pwd)\s*=|://.*@`)
)

func isURLForm(dsn string) bool {
	return strings.HasPrefix(dsn, "postgres://") || strings.HasPrefix(dsn, "postgresql://")
}

// misread reports whether a part of the password may have been taken for a name or a setting. The
// errors of pgx and of the server show those.
func misread(dsn string, config *pgx.ConnConfig) bool {
	if isURLForm(dsn) && strings.ContainsAny(config.Database, "@/") {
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
