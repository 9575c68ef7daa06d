package differential

import (
	"os"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/reuse"
)

func TestMain(m *testing.M) { os.Exit(reuse.Main(m)) }
