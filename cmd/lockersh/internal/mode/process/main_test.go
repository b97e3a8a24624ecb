package process

import (
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
)

func TestMain(m *testing.M) { shtest.Main(m) }
