<?php
// Tests PHP's sessions and their locks over the binary protocol. Exits with 0 if each visit sees the previous one.
//     sessions.php PORT
ini_set("session.save_handler", "memcached");
ini_set("session.save_path", "127.0.0.1:$argv[1]");
ini_set("memcached.sess_binary_protocol", "1");
for ($visit = 0; $visit < 5; $visit++) {
    session_start() && ($_SESSION["visits"] ?? 0) === $visit or exit(1);
    $_SESSION["visits"] = $visit + 1;
    session_write_close();
    $_SESSION = [];
}
