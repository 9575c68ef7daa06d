package tutorial

import (
	"crypto/sha256"
	"fmt"
	"go/format"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	// These keep the modules that the tutorial needs in go.mod.
	_ "github.com/countersign/countersign/brokers/natsjetstream"
	_ "github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const root = "../../../.."

// The addresses of the page. The test takes free ports instead.
const (
	apiAddress    = "localhost:8080"
	adminAddress  = "localhost:8081"
	brokerAddress = "localhost:4222"
)

// A reader is somebody who follows the page in a folder.
type reader struct {
	folder    string
	files     map[string]string // as the page has them
	addresses map[string]string // the real one for each of the page
	shop      *process          // nil unless it is running
}

func TestTutorial(t *testing.T) {
	tier.Thorough(t)
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("it needs curl")
	}
	r := &reader{folder: t.TempDir(), files: map[string]string{}, addresses: map[string]string{}}
	for _, b := range readBlocks(t) {
		switch b.language {
		case "go":
			r.files[b.file] = b.text
		case "diff":
			r.files[b.file] = applyDiff(t, r.files[b.file], b.text)
		case "console":
			for _, c := range parseCommands(t, b.text) {
				r.run(t, c)
			}
		case "text":
			for line := range strings.Lines(b.text) {
				r.shop.await(t, regexp.QuoteMeta(strings.TrimSpace(line)))
			}
		default:
			require.FailNow(t, "the page has a block that no test runs", b.text)
		}
	}

	// The page leaves these to the browser.
	assert.Contains(t, r.curl(t, "curl -i localhost:8081/console/"), "HTTP/1.1 401")
	assert.Contains(t, r.curl(t, "curl -u ada:secret localhost:8081/console/"), "confirm")

	r.payBeforeOrdering(t)
	r.publishUnreadable(t)
	r.shop.interrupt(t)
	r.checkBooks(t)
}

// payBeforeOrdering lets the bank's webhook overtake its order, and repeats it as a bank does.
func (r *reader) payBeforeOrdering(t *testing.T) {
	order := fmt.Sprintf("%.8x", sha256.Sum256([]byte(`"ann" early`)))
	pay := func(key string) string {
		return r.curl(t, "curl -i -H 'Idempotency-Key: "+key+"' -d reference=r5 localhost:8080/payments/"+order)
	}
	require.Contains(t, pay("p5"), "HTTP/1.1 503")
	require.Contains(t, r.curl(t, "curl -X POST -u ann: -H 'Idempotency-Key: early' localhost:8080/orders"), order)
	require.Contains(t, pay("p5"), "thank you")
	r.shop.await(t, "ann has 10 points")
	require.Contains(t, pay("p5b"), "thank you", "the same payment, which must not be refunded")
}

const unreadable = "<order>of a bad deployment</order>"

// publishUnreadable expects the alarm to count that message, in addition to the page's quarantined job.
func (r *reader) publishUnreadable(t *testing.T) {
	connection, err := nats.Connect(r.addresses[brokerAddress])
	require.NoError(t, err)
	defer connection.Close()
	_, err = connection.Request("orders.shipped", []byte(unreadable), patience) // the stream answers
	require.NoError(t, err)
	const alarm = "records that need an operator: 2"
	for tooLate := time.Now().Add(patience); !strings.Contains(r.curl(t, "curl localhost:8081/alerts"), alarm); {
		require.True(t, time.Now().Before(tooLate), "the message raises no alarm:\n%s", r.shop.logged())
		time.Sleep(100 * time.Millisecond)
	}
}

// checkBooks reads the database of the stopped shop.
func (r *reader) checkBooks(t *testing.T) {
	db, err := sqlite.Open(t.Context(), filepath.Join(r.folder, "shop.db"), nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	read := func(query string) (text string) {
		require.NoError(t, db.DB().QueryRowContext(t.Context(), query).Scan(&text), query)
		return text
	}
	assert.Equal(t, "ann 10,bob 10", read("SELECT group_concat(customer || ' ' || points ORDER BY customer) FROM points"))
	assert.Contains(t, read("SELECT bytes FROM countersign_dead_letter_parts"), unreadable)
	refunds := occurrence.Define[string]("refund", occurrence.JobOptions{})
	for reference, isRefunded := range map[string]bool{"r3": false, "r3b": true, "r4": false, "r5": false} {
		_, err := refunds.Ref(reference).Read(t.Context(), db)
		assert.Equal(t, isRefunded, err == nil, "the refund of %s: %v", reference, err)
	}
}

func (r *reader) run(t *testing.T, c command) {
	t.Log(c.line)
	switch settings, isStart := strings.CutSuffix(c.line, "go run ."); {
	case c.line == "go mod init shop":
		r.createModule(t)
	case c.line == "go mod tidy": // the module has all that it needs. The tests of installation run this command
	case isStart:
		r.restart(t, strings.Fields(settings))
	case c.line == "pkill -9 -n -x shop":
		r.shop.kill()
		r.shop = nil
	case strings.HasPrefix(c.line, "go run github.com/nats-io/nats-server/v2@v"+server.VERSION+" "): // the page names the tested version
		r.startBroker(t)
	case c.line == "go test":
		assert.Contains(t, r.runGo(t, "test"), c.output)
	case strings.HasPrefix(c.line, "curl "):
		// A probe answers 503 if the store takes a second, as it can on a crowded machine. So reads may be repeated.
		isRead := len(strings.Fields(c.line)) == 2
		output := r.curl(t, c.line)
		for tooLate := time.Now().Add(time.Minute); isRead && !strings.HasPrefix(output, c.output) && time.Now().Before(tooLate); {
			output = r.curl(t, c.line)
		}
		require.True(t, strings.HasPrefix(output, c.output), "the page says %q, but it prints %q", c.output, output)
	default:
		require.FailNow(t, "the page has a command that no test runs", c.line)
	}
}

// createModule gives the folder the requirements of this module, so that it builds against this source without a network.
func (r *reader) createModule(t *testing.T) {
	source, err := filepath.Abs(root)
	require.NoError(t, err)
	for _, name := range []string{"go.mod", "go.sum"} {
		content, err := os.ReadFile(name)
		require.NoError(t, err)
		text := regexp.MustCompile(`(?m)^module .*$`).ReplaceAllString(string(content), "module shop")
		text = regexp.MustCompile(regexp.QuoteMeta(root)+`(\S*)`).ReplaceAllStringFunc(text, func(path string) string {
			return `"` + filepath.ToSlash(source) + strings.TrimPrefix(path, root) + `"`
		})
		require.NoError(t, os.WriteFile(filepath.Join(r.folder, name), []byte(text), 0o600))
	}
}

// runGo saves the files, and runs the go command.
func (r *reader) runGo(t *testing.T, arguments ...string) string {
	ports := strings.NewReplacer(apiAddress, "127.0.0.1:0", adminAddress, "127.0.0.1:0", brokerAddress, r.addresses[brokerAddress])
	for name, text := range r.files {
		formatted, err := format.Source([]byte(text))
		require.NoError(t, err, name)
		require.Equal(t, string(formatted), text, name)
		require.NoError(t, os.WriteFile(filepath.Join(r.folder, name), []byte(ports.Replace(text)), 0o600))
	}
	command := exec.CommandContext(t.Context(), "go", arguments...)
	command.Dir = r.folder
	output, err := command.CombinedOutput()
	require.NoError(t, err, "%s", output)
	return string(output)
}

// restart builds the shop and starts it with further variables in its environment.
func (r *reader) restart(t *testing.T, settings []string) {
	if r.shop != nil {
		r.shop.interrupt(t)
	}
	r.runGo(t, "build", "-o", "shop", ".")
	command := exec.CommandContext(t.Context(), "./shop")
	command.Dir = r.folder
	command.Env = append(os.Environ(), settings...)
	r.shop = startProcess(t, command)

	line := r.shop.await(t, `the service is running.*\n`)
	for i, address := range regexp.MustCompile(`127\.0\.0\.1:\d+`).FindAllString(line, -1) {
		r.addresses[[]string{apiAddress, adminAddress}[i]] = address
	}
}

func (r *reader) startBroker(t *testing.T) {
	broker, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: -1, JetStream: true, StoreDir: t.TempDir(), NoLog: true, NoSigs: true})
	require.NoError(t, err)
	broker.Start()
	t.Cleanup(func() {
		broker.Shutdown()
		broker.WaitForShutdown()
	})
	require.True(t, broker.ReadyForConnections(patience))
	r.addresses[brokerAddress] = broker.Addr().String()
}

func (r *reader) curl(t *testing.T, line string) string {
	line = strings.NewReplacer(apiAddress, r.addresses[apiAddress], adminAddress, r.addresses[adminAddress]).Replace(line)
	output, err := exec.CommandContext(t.Context(), "sh", "-c", line+" --silent --show-error --noproxy '*'").CombinedOutput()
	require.NoError(t, err, "%s", output)
	return string(output)
}
