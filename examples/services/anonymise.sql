update customers set email = 'customer-' || id || '@example.com';
