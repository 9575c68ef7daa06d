package pgconfig

import (
	"errors"
	"io/fs"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// fileProblems has the beginnings of pgx's errors about the files that a connection string names, and what each means.
// pgx has no types for these errors.
var fileProblems = []struct{ prefix, problem string }{
	{"unable to read CA file", "names a certificate file in sslrootcert that can't be read"},
	{"unable to add CA", "names a file in sslrootcert that has no certificate in PEM format"},
	{`both "sslcert" and "sslkey"`, "must name both sslcert and sslkey for a client certificate"},
	{"unable to read cert", "names a certificate file in sslcert that can't be read"},
	{"unable to load cert", "names a file in sslcert that has no certificate for the key in sslkey"},
	{"unable to read sslkey", "names a key file in sslkey that can't be read"},
	{"failed to decode sslkey", "names a file in sslkey that has no key in PEM format"},
	{"unable to find sslpassword", "names an encrypted key in sslkey, and has no sslpassword"},
	{"unable to decrypt key", "names a key in sslkey that sslpassword does not decrypt"},
	{"failed to read service file", "names a service, and the service file can't be read"},
	{"unable to find service", "names a service that the service file does not have"},
}

// FileProblem explains an error of pgxpool.ParseConfig that a file has caused, such as a missing certificate. The
// result continues a sentence that begins with "the connection string". It is "" for any other error.
//
// The result never has the file's path, because a typing mistake can move the password there, as in
// "sslrootcert= password=secret".
func FileProblem(err error) string {
	parseErr, ok := errors.AsType[*pgconn.ParseConfigError](err)
	if !ok || parseErr.Unwrap() == nil {
		return ""
	}
	cause := parseErr.Unwrap()
	for _, known := range fileProblems {
		if !strings.HasPrefix(cause.Error(), known.prefix) {
			continue
		}
		if pathErr, ok := errors.AsType[*fs.PathError](cause); ok {
			return known.problem + ": " + pathErr.Err.Error()
		}
		return known.problem
	}
	return ""
}
