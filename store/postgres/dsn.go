package postgres

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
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

// pgx sends the parameters that it does not know to the server, as settings. What follows a space or an & in a password can become such
// a parameter, and the server quotes what it refuses. So its message is never passed on. The error has only the parameter's name, and
// only if that is no part of a password.

// The SQLSTATEs of a refused setting.
var (
	unknownSetting = []string{undefinedObject, "42602", "42601"} // an unknown name, an invalid name, a syntax error
	knownSetting   = []string{"22023", "55P02"}                  // an invalid value, a setting that a session can't change
)

// usualParameters are those of libpq, pgx, Prisma, JDBC and others that share a connection string, in lower case.
var usualParameters = strings.Fields(`
	host hostaddr port dbname database user passfile service options application_name fallback_application_name client_encoding
	connect_timeout target_session_attrs load_balance_hosts replication channel_binding require_auth requirepeer requiressl
	keepalives keepalives_idle keepalives_interval keepalives_count tcp_user_timeout gssencmode gsslib gssdelegation krbsrvname
	ssl sslmode sslcert sslkey sslrootcert sslcrl sslcrldir sslsni sslcompression ssl_min_protocol_version ssl_max_protocol_version
	search_path timezone statement_timeout lock_timeout idle_in_transaction_session_timeout default_query_exec_mode
	statement_cache_capacity pool_max_conns pool_min_conns pool_max_conn_lifetime pool_max_conn_idle_time binary_parameters
	pgbouncer connection_limit pool_timeout socket_timeout statement_cache_size schema sslaccept sslidentity
	currentschema applicationname preparethreshold connecttimeout sockettimeout sslfactory pool encoding charset`)

var (
	nameInMessage = regexp.MustCompile(`[\pL\w.$]+`)
	nameInOptions = regexp.MustCompile(`(?:^|\s)(?:-c\s*|--)([\pL\w.$]+)=`)
	assignment    = regexp.MustCompile(`([^\s&?=']+)\s*=\s*('?)`)
)

// explainParameter replaces the refusal of a parameter by the server or a pooler. dsn is the connection string, or "" if that is not known.
func explainParameter(err error, dsn string) error {
	e := serverError(err)
	attempt, isConnecting := errors.AsType[*pgconn.ConnectError](err)
	if e == nil || !isConnecting {
		return err
	}
	isKnown := slices.Contains(knownSetting, e.Code)
	if !isKnown && !slices.Contains(unknownSetting, e.Code) && !strings.Contains(e.Message, "startup parameter") {
		return err
	}
	which, remedy := "a parameter", "its log says which"
	switch name := refusedParameter(e.Message, attempt.Config.RuntimeParams); {
	case name == "":
	case isKnown || isUsualParameter(name) || !mayBeOfPassword(name, dsn, attempt.Config.Password):
		which, remedy = fmt.Sprintf("the parameter %q", name), "correct or remove it"
	default:
		remedy = "its name is not shown, because it may be a part of the password: quote or percent-encode that, or put it last"
	}
	return &store.UnusableError{Reason: fmt.Sprintf("the server refuses %s of the connection string (SQLSTATE %s); %s", which, e.Code, remedy)}
}

// refusedParameter returns the name of the setting that a message is about, or "". The message can be in any language.
func refusedParameter(message string, settings map[string]string) string {
	names := slices.Sorted(maps.Keys(settings))
	for _, match := range nameInOptions.FindAllStringSubmatch(settings["options"], -1) {
		names = append(names, match[1])
	}
	message = strings.ToLower(message)
	if i := slices.IndexFunc(names, func(name string) bool { return strings.Contains(message, `"`+strings.ToLower(name)+`"`) }); i >= 0 {
		return names[i]
	}
	for _, word := range slices.Backward(nameInMessage.FindAllString(message, -1)) { // a pooler puts the name last, without quotes
		if i := slices.IndexFunc(names, func(name string) bool { return strings.EqualFold(name, word) }); i >= 0 {
			return names[i]
		}
	}
	if _, isSet := settings["options"]; isSet {
		return "options" // it has something that is no setting
	}
	return ""
}

func isUsualParameter(name string) bool {
	return slices.Contains(usualParameters, strings.ToLower(name))
}

// mayBeOfPassword reports whether a name stands where the rest of a password would: before the last @ of a URL, or between
// a password without quotes and the next usual parameter.
func mayBeOfPassword(name, dsn, password string) bool {
	if dsn == "" {
		return password != ""
	}
	if !settingName.MatchString(name) {
		return true
	}
	isURL := isURLForm(dsn)
	followsPassword := false
	for _, at := range assignment.FindAllStringSubmatchIndex(dsn, -1) {
		key, isQuoted := dsn[at[2]:at[3]], at[5] > at[4] && !isURL
		if decoded, err := url.PathUnescape(key); err == nil {
			key = decoded
		}
		switch {
		case key == name && (followsPassword || isURL && strings.Contains(dsn[at[1]:], "@")):
			return true
		case strings.HasSuffix(strings.ToLower(key), "password"):
			followsPassword = !isQuoted
		case isUsualParameter(key):
			followsPassword = false
		}
	}
	return false
}
