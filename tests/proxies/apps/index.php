<?php
// See echo.py.
if (isset($_SERVER['HTTP_X_REPLY'])) {
    $reply = json_decode($_SERVER['HTTP_X_REPLY']);
    foreach ($reply->headers as [$name, $value]) {
        header("$name: $value", false);
    }
    http_response_code($reply->status);
    for ($block = 0; $block < $reply->blocks; $block++) {
        echo str_repeat('0123456789abcdef', 4096);
    }
    exit;
}
header('Content-Type: application/json');
echo json_encode([
    'method' => $_SERVER['REQUEST_METHOD'],
    'target' => $_SERVER['REQUEST_URI'],
    'headers' => array_change_key_case(getallheaders()),
    'body' => hash_file('sha256', 'php://input'),
    'form' => $_POST,
    'files' => array_map(fn ($file) => $file['size'], $_FILES),
]);
