package main

import (
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/backend/builtin"
	"github.com/countersign/countersign/internal/operating/connstring"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// hangUp returns the port of a server that closes each connection.
func hangUp(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			conn.Close()
		}
	}()
	return fmt.Sprint(listener.Addr().(*net.TCPAddr).Port)
}

func TestPasswordIsNeitherPrintedNorAFileName(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv(databaseVariable, "")
	port := hangUp(t)
	t.Setenv("PGHOST", "127.0.0.1") // for the strings whose host is not understood
	t.Setenv("PGPORT", port)
	for _, dsn := range []string{
		"host=127.0.0.1 port=PORT password=SECRET",
		" password = 'a SECRET' host = 127.0.0.1",
		"password='SECRET",
		"user= password=SECRET",
		"dbname=shop;password=SECRET",
		"password=a SECRET dbname=shop",
		"Host=127.0.0.1;Port=PORT;Password=SECRET",
		"DATABASE_URL=postgres://ann:SECRET@127.0.0.1:PORT/shop",
		"postgres://ann:SECRET@127.0.0.1:PORT/shop",
		"postgres://127.0.0.1:PORT/shop?password=SECRET",
		"postgres://127.0.0.1:PORT/shop&password=SECRET",
		"postgres://127.0.0.1:PORT/SECRET@127.0.0.1/shop",
		"postgres:/ann:SECRET@127.0.0.1:PORT/shop",
		"jdbc:postgresql://127.0.0.1:PORT/shop?password=SECRET",
		"mongodb://ann:SECRET%zz@127.0.0.1:PORT/shop",
		"mongodb://127.0.0.1:PORT/SECRET@127.0.0.1:PORT/shop",
		"ann:SECRET@tcp(127.0.0.1:PORT)",
	} {
		dsn = strings.ReplaceAll(dsn, "PORT", port)
		for _, args := range [][]string{{"status", dsn}, {"migrate", dsn}, {"import", dsn}, {dsn, "status"}, {"list", "-limit=" + dsn}, {"show", "shop.db", dsn}} {
			code, out, errs := runCommand(t, "", args...)
			assert.NotZero(t, code, "%q", args)
			assert.NotContains(t, out+errs, "SECRET", "%q", args)
		}
		assert.Empty(t, names{}.Path(dsn), "suggested commands would have it")
	}
	files, err := os.ReadDir(".")
	require.NoError(t, err)
	assert.Empty(t, files)
}

func TestFileNamesAreNoConnectionStrings(t *testing.T) {
	for _, name := range []string{"shop.db", "my shop.db", "tenant=7.db", "./host=a.db", "/data/user=7/shop.db", `C:\ann@home\shop.db`, "ann@home.db"} {
		assert.False(t, connstring.Is(name), name)
	}
}

func TestSecretInJSONIsNoDatabase(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv(databaseVariable, "")
	const plain = `{"username":"ann","password":"SECRET","host":"127.0.0.1"}`
	for _, secret := range []string{
		plain, "'" + plain + "'", strconv.Quote(plain), "file:" + plain, "sqlite:" + plain,
		"{\n  \"DB_PASSWORD\" : \"a/SECRET\"\n}", `{"db":{"user":"ann","pass":"SECRET"}}`,
		"{username:ann,password:SECRET,host:127.0.0.1}", // as a shell leaves it
	} {
		for _, args := range [][]string{{"migrate"}, {"status"}, {"import"}, {"migrate", secret}, {secret, "status"}} {
			for _, variable := range []string{secret, ""} {
				t.Setenv(commonVariable, variable)
				code, out, errs := runCommand(t, "", args...)
				assert.Equal(t, exitError, code, "%q", args)
				assert.NotRegexp(t, `SECRET|\bann\b`, out+errs, "%q", args)
			}
		}
		_, err := builtin.Open(t.Context(), secret, builtin.Options{Create: true}) // as the server does
		require.ErrorContains(t, err, "is JSON with a password")
		assert.NotContains(t, err.Error(), "SECRET")
		assert.NotContains(t, connstring.HidePassword("can't read SECRET", secret, ""), "SECRET", "of another backend")
	}
	files, err := os.ReadDir(".")
	require.NoError(t, err)
	assert.Empty(t, files)

	t.Run("the file exists", func(t *testing.T) {
		tier.SkipOnWindows(t, "a file's name can't have quotes")
		require.NoError(t, os.Rename(migratedFile(t), plain))
		code, _, errs := runCommand(t, "", "status", plain)
		assert.Equal(t, exitError, code)
		assert.Contains(t, errs, "is JSON with a password")
	})
}

func TestIDInJSONIsFound(t *testing.T) {
	const id = `{"boarding_pass":"12A"}`
	file := migratedFile(t)
	db, err := sqlite.Open(t.Context(), file, nil)
	require.NoError(t, err)
	defer db.Close()
	mail := occurrence.Define[int]("mail", occurrence.JobOptions{})
	_, err = mail.Record(t.Context(), db, 1, &occurrence.RecordOptions{ID: id})
	require.NoError(t, err)
	t.Setenv(databaseVariable, file)
	assert.Contains(t, succeed(t, "find", id), "job/")
}

func TestBadCertificateFileIsNamed(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("SECRET.txt", []byte("no PEM"), 0o600))
	key := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY"})
	require.NoError(t, os.WriteFile("key.pem", key, 0o600))
	address := "127.0.0.1:" + hangUp(t)
	onPostgres := "postgres://ann:SECRET@" + address + "/shop?sslmode=verify-full&"
	onMongo := "mongodb://ann:SECRET@" + address + "/shop?"
	for dsn, cause := range map[string]string{
		onPostgres + "sslrootcert=SECRET.pem":               "sslrootcert that can't be read: " + noSuchFile(t),
		onPostgres + "sslrootcert=SECRET.txt":               "sslrootcert that has no certificate",
		onPostgres + "sslcert=SECRET.txt":                   "both sslcert and sslkey",
		onPostgres + "sslcert=SECRET.txt&sslkey=SECRET.pem": "sslkey that can't be read",
		onPostgres + "sslcert=SECRET.txt&sslkey=SECRET.txt": "sslkey that has no key",
		onPostgres + "sslcert=SECRET.pem&sslkey=key.pem":    "sslcert that can't be read",
		onPostgres + "sslcert=SECRET.txt&sslkey=key.pem":    "sslcert that has no certificate",
		onPostgres + "service=shop&servicefile=SECRET.conf": "service file can't be read",
		onMongo + "tlsCAFile=SECRET.pem":                    "can't be read: " + noSuchFile(t),
		onMongo + "tlsCAFile=SECRET.txt":                    "lacks a valid certificate",
		onMongo + "tlsCertificateKeyFile=SECRET.txt":        "lacks a valid certificate",
	} {
		_, _, message := runCommand(t, "", "status", dsn)
		messages := []string{message}
		if connstring.IsPostgres(dsn) { // the command parses it before the store does
			_, err := postgres.Open(t.Context(), dsn, nil)
			require.ErrorAs(t, err, new(*countersign.MalformedError))
			messages = append(messages, err.Error())
		}
		for _, message := range messages {
			assert.Contains(t, message, cause)
			assert.NotContains(t, message, "SECRET")
		}
	}
}
