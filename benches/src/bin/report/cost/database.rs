//! MariaDB's commits per second on each kind of store.

use anyhow::{Result, ensure};

use super::pair::{ACTIVE, Pair, Store};
use crate::Options;
use crate::measured::Measured;

pub(crate) const CLIENTS: [(&str, u32); 2] = [("1 client", 1), ("8 clients", 8)];
const SECONDS: u32 = 5;

/// The loop runs in the server, so that no time goes to the clients.
const SCHEMA: &str = "
CREATE DATABASE bench; USE bench;
CREATE TABLE account (id INT PRIMARY KEY, balance INT NOT NULL, filler CHAR(180) NOT NULL);
INSERT INTO account SELECT seq, 0, REPEAT('x', 180) FROM seq_1_to_100000;
DELIMITER //
CREATE PROCEDURE commits(seconds INT) BEGIN
    DECLARE count, chosen INT DEFAULT 0;
    DECLARE began DATETIME(6) DEFAULT SYSDATE(6);
    WHILE SYSDATE(6) < began + INTERVAL seconds SECOND DO
        SET chosen = 1 + FLOOR(RAND() * 100000);
        UPDATE account SET balance = balance + 1 WHERE id = chosen;
        SET count = count + 1;
    END WHILE;
    SELECT count;
END //";

/// The stores take turns on one pair of nodes.
pub(crate) fn commits(options: &Options, measured: &mut Measured) {
    measured.attempt("MariaDB", |measured| {
        let pair = Pair::boot(&Store::ALL.map(|_| "1G"), &["mariadb-server"])?;
        let settings = "--no-defaults --user=root --innodb-use-native-aio=0 --innodb-buffer-pool-size-max=128M --innodb-flush-log-at-trx-commit=1";
        pair.run(ACTIVE, &format!("mariadb-install-db {settings} --datadir=/run/mysql --skip-test-db --force"))?;
        for (store, index) in Store::ALL.into_iter().zip(0..) {
            let (dir, client) = (pair.make(store, index)?, client(index));
            let script = format!(
                "cp -a /run/mysql {dir}/mysql
                setsid mariadbd {settings} --datadir={dir}/mysql --socket=/run/{index}.sock --skip-networking \
                    >/run/{index}.log 2>&1 </dev/null &
                until {client} -e 'DO 0' 2>/dev/null; do kill -0 $! || {{ cat /run/{index}.log; exit 1; }}; sleep 1; done
                {client} <<'END'\n{SCHEMA}\nEND\nsync"
            );
            pair.run(ACTIVE, &script)?;
        }
        for _ in 0..if options.quick { 1 } else { 7 } {
            for (store, index) in Store::ALL.into_iter().zip(0..) {
                round(&pair, store.name(), index, measured)?;
            }
        }
        Ok(())
    });
}

fn client(index: u8) -> String {
    format!("mariadb --no-defaults --socket=/run/{index}.sock --skip-column-names")
}

fn round(pair: &Pair, row: &str, index: u8, measured: &mut Measured) -> Result<()> {
    for (column, clients) in CLIENTS {
        let before = pair.counters(index)?;
        let call = format!("{} bench -e 'CALL commits({SECONDS})' &\n", client(index));
        let counts = pair.run(ACTIVE, &(call.repeat(clients as usize) + "wait"))?;
        let counts: Vec<f64> = counts.lines().map(str::parse).collect::<Result<_, _>>()?;
        ensure!(counts.len() == clients as usize, "a client has failed");
        let (after, commits) = (pair.counters(index)?, counts.iter().sum::<f64>());
        measured.add(row, column, commits / f64::from(SECONDS));
        let each = [
            ("KiB", after.kib - before.kib),
            ("flushes", after.flushes - before.flushes),
        ];
        for (unit, total) in each.into_iter().filter(|_| clients == 1) {
            measured.add(row, &format!("{unit} per commit"), total / commits);
        }
    }
    Ok(())
}
